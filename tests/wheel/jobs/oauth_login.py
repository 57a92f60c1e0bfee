"""Log in to a broker with a signed token."""

import json
import time
from pathlib import Path

from joserfc import jwt
from joserfc.jwk import ECKey

import ottla
from ottla.client.sync import Producer

key = ECKey.generate_key("P-256", {"kid": "one"})
Path("keys.json").write_text(json.dumps({"keys": [key.as_dict(private=False)]}))
token = jwt.encode({"alg": "ES256", "kid": "one"}, {"sub": "ann", "exp": int(time.time()) + 600}, key)
login = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "OAUTHBEARER", "sasl_token": token}
with ottla.embedded(settings=json.loads(Path("oauth.json").read_text())) as broker:
    with Producer(broker.bootstrap_servers, **login) as producer:
        assert producer.send_and_wait("greetings", b"hello").offset == 0

"""Write the zone of this pod's node to /run/ottla/zone. Before Kubernetes 1.35, only the API server knows it."""

import json
import os
import ssl
import urllib.request
from pathlib import Path

ACCOUNT = Path("/run/account")

host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
node, label = os.environ["NODE_NAME"], os.environ["ZONE_LABEL"]
request = urllib.request.Request(
    f"https://{f'[{host}]' if ':' in host else host}:{port}/api/v1/nodes/{node}",
    headers={"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}"},
)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # it verifies, and accepts the CAs of older clusters too
context.load_verify_locations(ACCOUNT / "ca.crt")
with urllib.request.urlopen(request, context=context, timeout=30) as response:  # noqa: TID251
    zone = json.load(response)["metadata"].get("labels", {}).get(label, "")
print(f"node {node} is in zone {zone}" if zone else f"node {node} has no label {label}, so the broker has no rack")
Path("/run/ottla/zone").write_text(zone)

"""Create the ACLs of the chart's services. Each broker pod runs this at startup, so no other pod needs a super user."""

import os
import time
from pathlib import Path

from ottla.client import Acl, AclOperation, AclPattern, AclResource
from ottla.client.sync import Admin
from ottla.errors import KafkaError

RETRY_S = 5
ATTEMPTS_PER_REPORT = 12

acls = []
for line in Path("/etc/ottla/acls.txt").read_text().splitlines():
    service, operations, resource, name = line.split(maxsplit=3)
    if f"{service.upper()}_PASSWORD" in os.environ:  # otherwise the brokers do not define this user
        acls += [
            Acl(
                resource=AclResource[resource],
                name=name,
                pattern=AclPattern.LITERAL,
                principal=f"User:ottla-{service}",
                operation=AclOperation[operation],
            )
            for operation in operations.split(",")
        ]

attempts = 0
while acls:
    try:
        with Admin() as admin:
            admin.access.create_acls(acls)
        break
    except (KafkaError, OSError) as error:
        attempts += 1
        if attempts % ATTEMPTS_PER_REPORT == 0:
            print(f"cannot create the ACLs of the registry and Connect yet: {error}", flush=True)
        time.sleep(RETRY_S)

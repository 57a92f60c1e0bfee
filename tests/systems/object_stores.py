"""Object stores for brokers. Each has an empty bucket `lake`, which `environment` makes reachable at `location`."""

from __future__ import annotations

import base64
import hmac
import json
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from email.utils import formatdate
from pathlib import Path
from typing import Final, Self

import httpx

from tests.kit.waiting import wait_until
from tests.systems.servers import Server, free_port, install
from tests.systems.targets import Minio

AZURITE_ACCOUNT: Final = "devstoreaccount1"
AZURITE_KEY: Final = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw=="
"""The well-known key of Azure's emulators."""


def s3_environment(endpoint: str) -> dict[str, str]:
    return {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": "minioadmin", "AWS_SECRET_ACCESS_KEY": "minioadmin"}


class MinioBucket(Minio):
    location = "s3://lake/cluster"

    @property
    def environment(self) -> dict[str, str]:
        return s3_environment(self.url)

    @property
    def process_id(self) -> int:
        assert self._process is not None
        return self._process.pid

    def cpu_seconds(self) -> float:
        return time.clock_gettime(~self.process_id << 3 | 2)  # Linux: the id of a process's CPU clock

    @contextmanager
    def frozen(self) -> Iterator[None]:
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)


class SeaweedBucket(Server):
    location = "s3://lake/cluster"

    def __init__(self, directory: Path) -> None:
        port = free_port()
        ports = [
            f"-{part}.port{kind}={free_port()}" for part in ("master", "volume", "filer") for kind in ("", ".grpc")
        ]
        ports += [f"-s3.port={port}", f"-s3.port.grpc={free_port()}", "-s3.port.iceberg=0"]
        options = ["-s3", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]
        options += ["-master.volumeSizeLimitMB=1024", "-volume.max=100", "-s3.config=s3.json"]
        program = ["env", "-u", "AWS_ACCESS_KEY_ID", f"{install('seaweedfs')}/bin/weed", "server"]
        super().__init__(directory, port, [*program, *options, *ports])
        anonymous = {"name": "anonymous", "actions": ["Admin", "Read", "Write", "List"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [anonymous]}))
        self.environment = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}", "AWS_SKIP_SIGNATURE": "true"}

    def start(self) -> Self:
        super().start()
        wait_until(lambda: httpx.put(f"http://127.0.0.1:{self.port}/lake", timeout=60).is_success)
        return self


class AzuriteBucket(Server):
    location = "az://lake/cluster"

    def __init__(self, directory: Path) -> None:
        port, program = free_port(), f"{install('azurite')}/node_modules/.bin/azurite-blob"
        options = ["--inMemoryPersistence", "--disableTelemetry", "--skipApiVersionCheck", "--silent"]
        super().__init__(directory, port, [program, "--blobHost=127.0.0.1", f"--blobPort={port}", *options])
        self.environment = {
            "AZURITE_BLOB_STORAGE_URL": f"http://127.0.0.1:{port}",
            "AZURE_STORAGE_USE_EMULATOR": "true",
        }
        self.environment["AZURE_STORAGE_ACCOUNT_NAME"] = AZURITE_ACCOUNT

    def start(self) -> Self:
        super().start()
        headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2021-08-06"}
        resource = f"/{AZURITE_ACCOUNT}/{AZURITE_ACCOUNT}/lake\nrestype:container"
        signed = "PUT" + "\n" * 12 + "".join(f"{name}:{value}\n" for name, value in headers.items()) + resource
        signature = base64.b64encode(hmac.digest(base64.b64decode(AZURITE_KEY), signed.encode(), "sha256")).decode()
        headers["Authorization"] = f"SharedKey {AZURITE_ACCOUNT}:{signature}"
        url = f"http://127.0.0.1:{self.port}/{AZURITE_ACCOUNT}/lake?restype=container"
        httpx.put(url, headers=headers, timeout=60).raise_for_status()
        return self

"""`ottla dev --host`."""

from __future__ import annotations

import contextlib
import subprocess
from pathlib import Path

import httpx
import psutil
import pytest

from tests.kit.operating import OTTLA, ottla
from tests.kit.waiting import wait_until


def test_an_address_that_other_hosts_reach_needs_insecure() -> None:
    assert "pass --insecure" in ottla("dev", "--host", "0.0.0.0", "--port", 0, status=2)


def test_an_address_of_another_host_is_rejected() -> None:
    assert "cannot listen on 192.0.2.1" in ottla("dev", "--host", "192.0.2.1", "--port", 0, "--insecure", status=1)


@pytest.mark.slow
def test_all_services_listen_on_the_host_and_end_when_dev_is_killed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    command = [*OTTLA, "dev", "--host", "localhost", "--port", "0", "--no-samples"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as dev:
        try:
            broker, *urls = (dev.stdout.readline().split()[-1] for _ in range(4))
            assert broker.startswith("localhost:")
            for url in urls:
                assert url.startswith("http://localhost:")
                assert httpx.get(url, timeout=60).status_code == 200
            services = psutil.Process(dev.pid).children()
        finally:
            dev.kill()

    def is_running(service: psutil.Process) -> bool:
        with contextlib.suppress(psutil.NoSuchProcess):
            return service.status() != psutil.STATUS_ZOMBIE
        return False

    assert len(services) == 4
    wait_until(lambda: not any(map(is_running, services)), timeout_s=180)

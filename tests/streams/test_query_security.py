"""Who may read an application's stores, over HTTP and on disk."""

from __future__ import annotations

import os
from pathlib import Path

import httpx
import pytest

from ottla.streams import Streams
from ottla.streams.runtime.settings import RuntimeSettings
from ottla.streams.runtime.state_directory import StateDirectory
from tests.kit.certificates import Authority
from tests.kit.ports import free_port
from tests.streams.lab import Lab, task_states, until, word_count

MINIMAL = {"application.id": "app", "bootstrap.servers": "localhost:1"}


def test_instances_log_in_to_each_other(lab: Lab, tmp_path: Path) -> None:
    lines, counts, authority = lab.topic("lines"), lab.topic("counts"), Authority(tmp_path / "certificates")
    words = [f"w{number}" for number in range(10)]
    lab.write(lines, *words)
    secured = {
        "listeners.https.ssl.keystore.location": authority.issue("app"),
        "listeners.https.ssl.truststore.location": authority.trust_store,
        "listeners.https.ssl.client.auth": "required",
        "ottla.bearer.token": "tweety",
    }

    def instance() -> Streams:
        return Streams(word_count(lines, counts), lab.config(application_server=f"127.0.0.1:{free_port()}") | secured)

    with instance() as one, instance() as two, httpx.Client(verify=authority.context(authority.issue("a"))) as client:
        lab.totals(counts, dict.fromkeys(words, 1))
        until(lambda: task_states(one) == task_states(two) == ["running"] * 2)
        url, login = f"https://{one.settings.application_server}/stores/counts", {"Authorization": "Bearer tweety"}

        def keys() -> list[str]:
            response = client.get(url, headers=login, timeout=60)
            return [row["key"] for row in response.json()["rows"]] if response.is_success else []

        until(lambda: keys() == words)
        assert client.get(url, timeout=60).status_code == 401
        assert client.get(url, headers=login | {"Host": "evil.example"}, timeout=60).status_code == 403


def test_other_hosts_need_a_login(tmp_path: Path) -> None:
    config = MINIMAL | {"state.dir": tmp_path, "application.server": "192.0.2.1:7070"}
    with pytest.raises(ValueError, match=r"without a login: .* ottla\.insecure=true"):
        Streams(word_count("in", "out"), config).start()
    with pytest.raises(ValueError, match=r"did you mean 'ottla\.password\.file'"):
        RuntimeSettings.parse(MINIMAL | {"ottla.pasword.file": "users"})  # codespell:ignore


def test_a_state_directory_that_another_user_created_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert RuntimeSettings.parse(MINIMAL).state_dir.name == f"ottla-streams-{os.geteuid()}"
    (shared := tmp_path / "shared").mkdir()
    StateDirectory(shared / "state", "app").close()
    assert (shared / "state").stat().st_mode & 0o027 == 0
    shared.chmod(0o1777)
    StateDirectory(shared / "state", "app").close()
    if os.geteuid() == 0:
        os.chown(shared / "state", 12345, -1)
    else:
        monkeypatch.setattr(os, "geteuid", lambda: 12345)
    with pytest.raises(PermissionError, match="belongs to another user"):
        StateDirectory(shared / "state", "app")

"""The stores behind `ottla._objects`, and the test that rejects one without conditional writes."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest
from obstore.exceptions import GenericError

from ottla._objects.cloud import CloudStore
from ottla._objects.directory import DirectoryStore
from ottla._objects.opening import open_store
from ottla._objects.probe import probe
from ottla._objects.store import ConditionFailed, ObjectMissing, Store, StoreError, StoreRejected


@pytest.fixture(params=["directory", "obstore"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Store:
    if request.param == "directory":
        return open_store(f"file://{tmp_path}/bucket")
    return CloudStore("memory:///", timeout_s=1, options={})


def test_objects_are_written_listed_and_deleted(store: Store) -> None:
    probe(store)
    for key in ("a/2", "a/b/1", "ab"):
        store.put(key, key.encode())
    assert [(found.key, found.size_bytes) for found in store.list("a")] == [("a/2", 3), ("a/b/1", 5)]
    store.delete("a/2")
    store.delete("a/2")
    assert [found.key for found in store.list("")] == ["a/b/1", "ab"]
    with pytest.raises(ObjectMissing, match="a/2"):
        store.get("a/2")


def test_a_long_range_is_read_up_to_the_end_of_its_object(store: Store) -> None:
    content = os.urandom(9 << 20)
    store.put("long", content)
    spans = (1, 5 << 20), (3, 8 << 20), (4 << 20, 10 << 20), (8 << 20, 13 << 20)
    found = [store.get("long", span).content for span in spans]
    assert [bytes(each) for each in found] == [content[start:end] for start, end in spans]
    with pytest.raises(ObjectMissing, match="other"):
        store.get("other", spans[0])


def test_one_of_several_conditional_writes_wins(store: Store) -> None:
    tag = store.replace("m", b"first", None)

    def write(number: int) -> bool:
        with suppress(ConditionFailed):
            return bool(store.replace("m", b"%d" % number, tag))
        return False

    with ThreadPoolExecutor(4) as pool:
        won = list(pool.map(write, range(4)))
    assert won.count(True) == 1
    assert store.get("m").content == b"%d" % won.index(True)


@pytest.mark.parametrize("ignored", ["If-None-Match", "If-Match"])
def test_a_store_that_ignores_a_condition_is_rejected(tmp_path: Path, ignored: str) -> None:
    class Careless(DirectoryStore):
        def replace(self, key: str, content: bytes | memoryview, tag: str | None) -> str:
            if (tag is None) != (ignored == "If-None-Match"):
                return super().replace(key, content, tag)
            self.put(key, content)
            return self.get(key).tag

    with pytest.raises(StoreRejected, match=f"ignores {ignored}"):
        probe(Careless(tmp_path))
    assert not list(tmp_path.iterdir())


def test_a_failed_write_leaves_no_partial_file(tmp_path: Path) -> None:
    store = DirectoryStore(tmp_path)
    store.put("folder/object", b"")
    with pytest.raises(ConditionFailed):
        store.replace("folder/object", b"new", None)
    with pytest.raises(StoreError, match="directory"):
        store.put("folder", b"new")
    assert [path.name for path in sorted(tmp_path.rglob("*"))] == ["folder", "object"]


def test_only_a_writer_deletes_the_partial_files_of_killed_processes(tmp_path: Path) -> None:
    store = DirectoryStore(tmp_path)
    abandoned, in_flight, foreign = (tmp_path / f"{stem}.partial" for stem in ("a" * 32, "b" * 32, "download"))
    for path in (abandoned, in_flight, foreign):
        path.touch()
    for path in (abandoned, foreign):
        os.utime(path, (0, 0))
    assert (store.list(""), abandoned.exists()) == ([], True)
    store.put("object", b"")
    assert [found.key for found in store.list("")] == ["object"]
    assert sorted(tmp_path.glob("*.partial")) == [in_flight, foreign]


def test_keys_and_urls_are_checked(tmp_path: Path) -> None:
    with pytest.raises(StoreError, match="not a key below"):
        DirectoryStore(tmp_path).get("../other")
    with pytest.raises(ValueError, match="no credentials") as raised:
        open_store("s3://user:secret@bucket/prefix")
    assert "secret" not in str(raised.value)


def test_a_range_in_a_directory_costs_no_more_than_its_file(tmp_path: Path) -> None:
    (store := DirectoryStore(tmp_path)).put("a", b"123")
    assert bytes(store.get("a", (1, 2**62)).content) == b"23"


@pytest.mark.parametrize(
    ("name", "value"), [("AWS_ENDPOINT_URL", "ftp://secret"), ("AWS_SECRET_ACCESS_KEY", "secret\n")]
)
def test_an_invalid_environment_variable_is_named(monkeypatch: pytest.MonkeyPatch, name: str, value: str) -> None:
    monkeypatch.setenv(name, value)
    with pytest.raises(ValueError, match=name) as raised:
        open_store("s3://bucket/prefix")
    assert "secret" not in str(raised.value)
    options = {"endpoint": "http://127.0.0.1:1", "access_key_id": "id", "secret_access_key": "other"}
    open_store("s3://bucket/prefix", options=options)


def test_an_invalid_bucket_name_is_no_outage() -> None:
    store = CloudStore("memory:///", timeout_s=1, options={})
    with pytest.raises(StoreRejected, match="InvalidBucketName"), store.explained("read", "key"):
        raise GenericError("400 Bad Request: <Error><Code>InvalidBucketName</Code></Error>")

"""A cut loses what was not synced, and never reaches another file system."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import patch

import pytest

from tests.kit.power import BOOT_ID, Disk, write_back


@pytest.mark.soak
def test_a_cut_loses_only_what_was_not_synced(tmp_path: Path) -> None:
    with Disk(tmp_path / "disk") as disk:
        synced, unsynced, boot = disk.path / "synced", disk.path / "unsynced", Path(BOOT_ID).read_text()
        synced.write_text("kept")
        unsynced.write_text("lost")
        write_back(synced)
        assert disk.cut()
        assert (synced.read_text(), unsynced.read_text()) == ("kept", "")
        assert Path(BOOT_ID).read_text() != boot
    assert Path(BOOT_ID).read_text() == boot


def test_a_directory_that_is_not_on_the_image_is_never_shut_down(tmp_path: Path) -> None:
    with patch("fcntl.ioctl") as ioctl, pytest.raises(RuntimeError, match="is not on the image"):
        Disk(tmp_path).cut()
    ioctl.assert_not_called()

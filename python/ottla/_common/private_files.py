"""Files and directories that other users of the host can neither read nor have prepared."""

from __future__ import annotations

import os
import stat
from pathlib import Path

from ottla._common.files import sync_path


def check_owner(path: Path) -> None:
    """Check that a path, and its target if it is a symbolic link, belongs to this user or to root.

    Raises:
        PermissionError: Another user owns it.
        OSError: It does not exist.
    """
    for found in (path.lstat(), path.stat()):
        if found.st_uid not in (os.geteuid(), 0):
            raise PermissionError(
                f"{path} belongs to another user (uid {found.st_uid}), who could read or replace its contents. "
                "Run the command as that user, or choose another directory."
            )


def make_private(directory: Path) -> None:
    """Create a directory if it is missing, and remove all permissions of its group and of other users.

    Raises:
        PermissionError: Another user owns it.
        OSError: It cannot be created.
    """
    directory.mkdir(0o700, parents=True, exist_ok=True)
    check_owner(directory)
    if (mode := stat.S_IMODE(directory.stat().st_mode)) & 0o077:
        try:
            directory.chmod(mode & ~0o077)
        except PermissionError:
            raise PermissionError(
                f"{directory} is open to other users, and only its owner can change that. Use a new directory below it."
            ) from None


def write_private(path: Path, data: bytes, *, keep_access: bool = False) -> None:
    """Atomically and durably write a file that only its owner can read.

    Args:
        path: The file.
        data: Its new contents.
        keep_access: Give it the group and the permissions of the existing file instead, and as root its owner.

    Raises:
        OSError: The file cannot be written.
    """
    temporary = path.with_name(f"{path.name}.new")
    temporary.unlink(missing_ok=True)  # a file or link that is already there would keep its permissions
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        if keep_access:
            before = path.stat()
            os.fchown(descriptor, before.st_uid if os.geteuid() == 0 else -1, before.st_gid)
            os.fchmod(descriptor, stat.S_IMODE(before.st_mode))
        file.write(data)
        file.flush()
        os.fsync(descriptor)
    temporary.replace(path)
    sync_path(path.parent)

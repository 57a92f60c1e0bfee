"""Builds deploy/Containerfile with buildah, on a base from debootstrap and with a prebuilt wheel. It needs root.

`python -m tests.systems.deploy.image DIRECTORY` leaves the image there, as `root` and `config.json`.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.kit.wheels import pack_wheel
from tests.systems.servers import install

ROOT = Path(__file__).parents[3]
HOST_CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"


def build(directory: Path) -> Path:
    install("buildah")
    context = directory / "context"
    shutil.copytree(ROOT / "deploy", context / "deploy", dirs_exist_ok=True)
    for name in (".dockerignore", "constraints.txt"):
        shutil.copy(ROOT / name, context)
    pack_wheel(ROOT, context / "dist")

    def buildah(*words: object) -> str:
        storage = ["--root", directory / "storage", "--runroot", directory / "run", "--storage-driver", "vfs"]
        environment = os.environ | {"BUILDAH_ISOLATION": "chroot"}
        done = subprocess.run(
            ["buildah", *map(str, (*storage, *words))], env=environment, stdout=subprocess.PIPE, text=True, check=False
        )
        assert done.returncode == 0, done.stdout[-4000:]
        return done.stdout.strip()

    base = buildah("from", "scratch")
    buildah("add", "--quiet", base, install("debian"), "/")
    buildah("add", "--quiet", base, HOST_CERTIFICATES, "/etc/host-ca.pem")  # for a mirror of the package index
    buildah("config", "--env", "PIP_CERT=/etc/host-ca.pem", base)
    buildah("commit", "--quiet", "--rm", base, "localhost/base")
    arguments = ["--build-arg", "BASE=localhost/base", "--build-arg", "WHEEL=prebuilt"]
    # The OCI format has no health check.
    buildah("build", "--format", "docker", "-f", context / "deploy/Containerfile", "-t", "ottla", *arguments, context)
    config = json.loads(buildah("inspect", "--type", "image", "ottla"))["Docker"]["config"]
    (directory / "config.json").write_text(json.dumps(config))
    Path(buildah("mount", buildah("from", "ottla"))).rename(directory / "root")
    shutil.rmtree(directory / "storage")
    return directory


if __name__ == "__main__":
    build(Path(sys.argv[1]).absolute())

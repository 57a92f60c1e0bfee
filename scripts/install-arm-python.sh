#!/bin/sh
# Install conda-forge's Python for aarch64, with the oldest glibc that the wheel supports. DIRECTORY/bin/python runs it
# under QEMU, and DIRECTORY/bin/emulate runs any other aarch64 program. Neither needs binfmt_misc.
# Usage: scripts/install-arm-python.sh VERSION GLIBC_VERSION DIRECTORY
set -eu
version=$1 glibc=$2 directory=$3
command -v micromamba >/dev/null || { echo "Python for aarch64 comes from conda-forge: install micromamba." >&2; exit 1; }
command -v qemu-aarch64 >/dev/null || { apt-get update -qq && apt-get install -y -qq --no-install-recommends qemu-user; }
rm -rf "$directory"
CONDA_OVERRIDE_GLIBC=$glibc micromamba create --yes --no-pyc --prefix "$directory" --platform linux-aarch64 \
  --override-channels --channel conda-forge "python=$version" "python_abi=$version=*_cp$(echo "$version" | tr -d .)" \
  "sysroot_linux-aarch64=$glibc"
cd "$directory/bin"
rm python
cat >emulate <<END
#!/bin/sh
exec $(command -v qemu-aarch64) -L "$directory/aarch64-conda-linux-gnu/sysroot" "\$@"
END
# -0 makes this script, or a virtual environment's link to it, sys.executable. Child processes are then emulated too.
cat >python <<END
#!/bin/sh
exec "$directory/bin/emulate" -0 "\$0" "$directory/bin/python$version" "\$@"
END
chmod +x emulate python

#!/bin/sh
# Make an interpreter available as DIRECTORY/bin/python: the machine's if it has that version, else conda-forge's or uv's.
# Usage: scripts/install-python.sh UV VERSION DIRECTORY
set -eu
uv=$1 version=$2 directory=$3
rm -rf "$directory"
if "$uv" venv --quiet --no-project --no-python-downloads --python "$version" "$directory" 2>/dev/null; then
  exit
elif command -v micromamba >/dev/null; then
  # The ABI excludes the free-threaded build, which cannot load an abi3 wheel.
  micromamba create --yes --prefix "$directory" --override-channels --channel conda-forge "python=$version" \
    "python_abi=$version=*_cp$(echo "$version" | tr -d .)"
else
  "$uv" venv --no-project --python "$version" "$directory"
fi

#!/bin/sh
# Install a wheel or a source distribution into a fresh environment, and read a record from the broker in it.
set -eu
distribution=$(realpath "$1")
cd "$(mktemp -d)"
python3 -m venv env
env/bin/pip install --quiet "$distribution"
export PATH="$PWD/env/bin:$PATH"
ottla serve --data-dir data &
server=$!
trap 'kill $server' EXIT
echo hello | ottla produce greetings
test "$(ottla consume greetings --from-beginning -n 1)" = hello

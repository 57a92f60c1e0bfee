#!/bin/sh
# Check what the build needs. Each missing or old tool gets one sentence with the command that installs it.
# Usage: scripts/check-tools.sh PYTHON
python=$1
status=0

missing() {
  echo "$1" >&2
  status=1
}

# install DEBIAN FEDORA: the command that installs these packages on this system.
install() {
  if command -v dnf >/dev/null; then echo "sudo dnf install $2"; else echo "sudo apt-get install $1"; fi
}

if ! found=$("$python" --version 2>&1); then
  missing "Ottla needs Python 3.11 or later, and found none: run \`$(install "python3 python3-venv" python3)\`."
elif ! "$python" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
  missing "Ottla needs Python 3.11 or later, and found $found: run \`curl -LsSf https://astral.sh/uv/install.sh | sh && ~/.local/bin/uv python install 3.14\`."
elif ! "$python" -c 'import ensurepip, venv' 2>/dev/null; then
  version=$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')
  missing "Ottla needs Python's venv module, and $python has none: run \`$(install "python$version-venv" python3-pip)\`."
fi

needed=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
if command -v rustup >/dev/null; then
  get_rust="rustup update stable && rustup default stable"
else
  get_rust="curl --proto '=https' -sSf https://sh.rustup.rs | sh -s -- -y && . ~/.cargo/env"
fi
for tool in cargo rustc; do
  if ! found=$($tool --version 2>/dev/null); then
    missing "Ottla needs Rust $needed or later, and found no $tool: run \`$get_rust\`."
    break
  fi
  found=${found#* }
  found=${found%% *}
  if [ "$(printf '%s\n' "$needed" "$found" | sort -V | head -n 1)" != "$needed" ]; then
    missing "Ottla needs Rust $needed or later, and found $tool $found: run \`$get_rust\`."
    break
  fi
done

if ! ${CC:-cc} --version >/dev/null 2>&1; then
  if [ "$(uname)" = Darwin ]; then get_cc="xcode-select --install"; else get_cc=$(install build-essential gcc); fi
  missing "Ottla needs a C compiler, and found no ${CC:-cc}: run \`$get_cc\`."
fi
exit $status

#!/bin/sh
# check-version.sh VERSION: fail unless the package, the crates and the chart all have this version.
set -u
cd "$(dirname "$0")/.." || exit 1
status=0
expect() { # FILE LINE
  grep -qxF "$2" "$1" || { echo "$1 lacks the line: $2" >&2; status=1; }
}
expect pyproject.toml "version = \"$1\""
expect Cargo.toml "version = \"$1\""
expect deploy/helm/ottla/Chart.yaml "version: $1"
expect deploy/helm/ottla/Chart.yaml "appVersion: $1"
exit $status

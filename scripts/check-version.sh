#!/bin/sh
# check-version.sh VERSION: fail unless the package, the crates and the chart have this version, and the changelog its section.
set -u
cd "$(dirname "$0")/.." || exit 1
status=0
expect() { # FILE LINE [FILTER...]
  file=$1 line=$2
  shift 2
  "${@:-cat}" <"$file" | grep -qxF "$line" || { echo "$file lacks the line: $line" >&2; status=1; }
}
expect pyproject.toml "version = \"$1\""
expect Cargo.toml "version = \"$1\""
expect Cargo.lock "version = \"$1\"" grep -A 1 -xF 'name = "ottla-python"'
expect deploy/helm/ottla/Chart.yaml "version: $1"
expect deploy/helm/ottla/Chart.yaml "appVersion: $1"
expect CHANGELOG.md "## $1" cut -d ' ' -f 1,2
exit $status

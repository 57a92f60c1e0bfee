#!/bin/sh
# Run a command and show one progress line. Its output is shown only if it fails.
# Usage: scripts/step.sh TEXT COMMAND...
printf '%s ... ' "$1"
shift
started=$(date +%s)
if output=$("$@" 2>&1); then
  echo "$(($(date +%s) - started)) s"
else
  status=$?
  echo failed
  printf '%s\n' "$output" | tail -n 60 >&2
  exit $status
fi

#!/bin/sh
# The image's entry point. Its arguments are options of `ottla serve`, another command of Ottla, or any program.
set -eu

case ${1-} in
  "" | -*) exec ottla serve --kafka-env "$@" ;;
  serve)
    shift
    exec ottla serve --kafka-env "$@"
    ;;
  dev)
    # A client that comes through a published port cannot reach the container's own address.
    export OTTLA_ADVERTISED_LISTENERS="${OTTLA_ADVERTISED_LISTENERS-PLAINTEXT://localhost:0}"
    ;;
  groups | top | users) ;; # these are also the names of programs
  *) if command -v "$1" >/dev/null; then exec "$@"; fi ;;
esac
exec ottla "$@"

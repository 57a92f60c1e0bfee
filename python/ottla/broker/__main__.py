"""`python -m ottla.broker`: runs a broker in the foreground. `ottla serve --help` lists the options."""

from __future__ import annotations

import sys

from ottla._common.arguments import UsageError
from ottla.broker.command_line import parse
from ottla.broker.foreground import run

if __name__ == "__main__":
    try:
        settings = parse(sys.argv[1:])
    except UsageError as error:
        print(f"cannot start: {error}", file=sys.stderr)
        sys.exit(2)
    sys.exit(run(settings))

"""Where the command `ottla` starts.

A broker with plain options starts from here, without the libraries that explain a command line: importing them takes
a third of what a start takes. Everything else, and whatever has to be explained, goes to `ottla.cli.main`.
"""

from __future__ import annotations

import sys


def main() -> None:
    """The entry point. It imports nothing before it can say how an interruption ends."""
    import gc

    try:
        if sys.argv[1:2] == ["serve"]:
            _serve_if_plain()
        gc.disable()  # until the modules are there: nothing of them is garbage
        from ottla.cli.main import main as explain_or_run

        gc.enable()
        explain_or_run()
        status: object = 0
    except KeyboardInterrupt:  # also while modules are imported
        status = 130
    except SystemExit as ended:
        status = ended.code or 0
    _end(status if isinstance(status, int) else 1)


def _serve_if_plain() -> None:
    import contextlib
    import gc

    from ottla._common.arguments import UsageError
    from ottla.broker.command_line import parse

    with contextlib.suppress(UsageError):  # Typer then reports the error
        settings = parse(sys.argv[2:])
        # What modules make stays: the collector would look through it eighty times, for a twentieth of the start.
        gc.disable()
        from ottla.broker.foreground import run

        gc.freeze()
        gc.enable()
        sys.exit(run(settings))


def _end(status: int) -> None:
    """End without taking the interpreter apart: that takes a fifth of a command's time, and waits for name servers."""
    import contextlib
    import os

    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):
            stream.flush()
    os._exit(status)

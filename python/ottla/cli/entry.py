"""The entry point of the `ottla` command.

`ottla serve` with simple options starts from here without importing Typer and Rich, which cost a third of the startup
time. All other commands, help and usage errors go to `ottla.cli.main`.
"""

from __future__ import annotations

import sys


def main() -> None:
    """Run the command. Imports are deferred until `KeyboardInterrupt` can be handled."""
    import gc

    try:
        if sys.argv[1:2] == ["serve"]:
            _serve_if_plain()
        gc.disable()  # skip garbage collection during the imports, which create no garbage
        from ottla._common.platform import limit_thread_pools
        from ottla.cli.main import main as explain_or_run

        limit_thread_pools()
        gc.enable()
        _configure_logging()
        explain_or_run()
        status: object = 0
    except KeyboardInterrupt:  # also covers Ctrl-C during the imports
        status = 130
    except SystemExit as ended:
        status = ended.code or 0
    _end(status if isinstance(status, int) else 1)


def _configure_logging() -> None:
    """Show warnings. A service lowers the default level to `info`."""
    from ottla._common.logs import InvalidLogSetting, configure_logging

    try:
        configure_logging(default_level="warning")
    except InvalidLogSetting as error:
        print(f"ottla: {error}", file=sys.stderr)
        sys.exit(2)


def _serve_if_plain() -> None:
    import contextlib
    import gc

    from ottla._common.arguments import UsageError
    from ottla.broker.command_line import parse

    with contextlib.suppress(UsageError):  # Typer then reports the error
        settings = parse(sys.argv[2:])
        # Imports create no garbage, yet the collector would run 80 times during them and take 5% of the startup time.
        gc.disable()
        from ottla.broker.foreground import run

        gc.freeze()
        gc.enable()
        sys.exit(run(settings))


def _end(status: int) -> None:
    """Exit without interpreter finalization, which costs a fifth of a command's time and waits for DNS lookups."""
    import contextlib
    import os

    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):
            stream.flush()
    os._exit(status)

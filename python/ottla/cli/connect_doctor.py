"""`ottla connect doctor`."""

from __future__ import annotations

from typing import Annotated

import typer

from ottla._common.extras import needs_extra
from ottla.cli.options import AsJson
from ottla.cli.output import print_json

app = typer.Typer(no_args_is_help=True, help="Check whether a database is ready for its connector.")


@app.command()
def oracle(
    dsn: Annotated[str, typer.Option(help="HOST:PORT/SERVICE, or USER/PASSWORD@HOST:PORT/SERVICE.")],
    user: Annotated[str, typer.Option(help="The connector's user.")] = "",
    password: Annotated[str, typer.Option(envvar="ORACLE_PASSWORD", help="Prompted for if omitted.")] = "",
    pdb: Annotated[str, typer.Option(help="The pluggable database that holds the tables.")] = "",
    tables: Annotated[str, typer.Option(help="As table.include.list; all tables without it.")] = "",
    mode: Annotated[str, typer.Option(help="As capture.mode: logminer, column or rowscn.")] = "logminer",
    column: Annotated[str, typer.Option(help="As poll.column.")] = "",
    as_json: AsJson = False,
) -> None:
    """Check login, archive logs, supplemental logging and grants, and print the SQL that fixes each failure.

    The Oracle connector is experimental.

    Example: ottla connect doctor oracle --dsn db:1521/ORCLCDB --user ottla
    """
    from ottla.connect.api import ConnectError
    from ottla.connect.settings import ConfigError, InvalidConfig, read_config

    with needs_extra("oracle", "the check of an Oracle database"):
        from ottla.connect.connectors.oracle.config import OracleConfig
        from ottla.connect.connectors.oracle.doctor import Check, examine
    login, _, address = dsn.removeprefix("jdbc:oracle:thin:").rpartition("@")
    texts = {
        "topic.prefix": "doctor",
        "database.url": address,
        "database.user": user or login.partition("/")[0] or typer.prompt("User", err=True),
        "database.password": password or login.partition("/")[2] or typer.prompt("Password", hide_input=True, err=True),
        "database.pdb.name": pdb,
        "table.include.list": tables,
        "capture.mode": mode,
        "poll.column": column,
    }
    checks: list[Check] = []
    try:
        checks.extend(examine(read_config(OracleConfig, {name: text for name, text in texts.items() if text})))
    except InvalidConfig as error:
        raise typer.BadParameter(str(error)) from error
    except (ConfigError, ConnectError) as error:
        checks.append(Check("connection", getattr(error, "name", "database.hostname"), str(error)))
    if as_json:
        print_json([check._asdict() for check in checks])
    else:
        for check in checks:
            print(f"FAILED  {check.name}: {check.remedy}" if check.remedy else f"ok      {check.name}")
    raise typer.Exit(int(any(check.remedy for check in checks)))

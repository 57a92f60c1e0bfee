"""`ottla users`."""

from __future__ import annotations

import secrets
import sys
from pathlib import Path
from typing import Annotated, Any

import typer

from ottla._auth.scram import MECHANISMS, SCRAM_SHA_512
from ottla.cli.clients import run_admin
from ottla.cli.confirmation import Yes, confirm
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap
from ottla.cli.output import print_done, print_rows
from ottla.client import Admin
from ottla.errors import ErrorCode, KafkaError

app = typer.Typer(add_completion=False, no_args_is_help=True, help="Manage SCRAM users and their passwords.")
Name = Annotated[str, typer.Argument(help="The user's name.")]


def _mechanism(word: str) -> str:
    if word.upper() not in MECHANISMS:
        raise typer.BadParameter(f"{word!r} is not one of {', '.join(MECHANISMS)}")
    return word.upper()


Mechanism = Annotated[str, typer.Option("--mechanism", help="SCRAM-SHA-256 or SCRAM-SHA-512.", callback=_mechanism)]


@app.command("list")
def list_users(bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT, as_json: AsJson = False) -> None:
    """List users with the mechanisms by which they log in.

    Example: ottla users list
    """
    rows: list[dict[str, Any]] = [
        {"user": user, "mechanism": mechanism, "iterations": iterations}
        for user, credentials in sorted(run_admin(bootstrap_server, lambda admin: admin.access.users()).items())
        for mechanism, iterations in credentials.items()
    ]
    print_rows(rows, ["user", "mechanism", "iterations"], as_json=as_json, empty="There are no users.")


@app.command("set")
def set_password(
    name: Name,
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    mechanism: Mechanism = SCRAM_SHA_512,
    write_config: Annotated[
        Path | None,
        typer.Option("--write-config", dir_okay=False, help="Write a connection file with the user's login."),
    ] = None,
    generate: Annotated[
        bool, typer.Option("--generate-password", help="Use a random password, which only that file has.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Create a user or change the password. The password is prompted for, or read from standard input.

    The new password replaces the old one for every SCRAM mechanism that the user has, and --mechanism adds one.
    The connection file gets the addresses and the CA certificates of yours, and none of your secrets.

    Example: ottla users set alice --generate-password --write-config alice.properties
    """
    if generate and write_config is None:
        raise typer.BadParameter("--generate-password needs --write-config FILE, which receives the password")
    if generate:
        password = secrets.token_urlsafe(24)
    elif sys.stdin.isatty():
        password = typer.prompt("Password", hide_input=True, confirmation_prompt=True)
    else:
        password = sys.stdin.readline().rstrip("\r\n")
    if not password:
        hint = ": pass it on standard input, or use --generate-password" if write_config else ""
        raise typer.BadParameter(f"the password is empty{hint}")

    def change() -> list[str]:
        return run_admin(bootstrap_server, lambda admin: admin.access.set_password(name, password, mechanism=mechanism))

    fields, about_file = {"user": name, "mechanism": mechanism}, ""
    if write_config is None:
        mechanisms = change()
    else:
        from ottla.cli.user_config import writing_user_config

        with writing_user_config(write_config, bootstrap_server, name, password, mechanism):
            mechanisms = change()
        about_file = f" The connection file is {write_config}."
        fields["client_config"] = str(write_config.absolute())
    text = f"{name} logs in by {' or '.join(mechanisms)}.{about_file}"
    print_done(text, as_json=as_json, **fields)


@app.command()
def delete(
    name: Name,
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Delete a user. Its ACLs stay.

    Example: ottla users delete alice
    """
    missing = f"there is no user {name} in the metadata; one that sasl.jaas.config defines is removed there"
    if not yes:
        mechanisms = run_admin(bootstrap_server, lambda admin: admin.access.users()).get(name)
        if not mechanisms:
            raise KafkaError(ErrorCode.RESOURCE_NOT_FOUND, missing)
        passwords = [f"the password for {mechanism}" for mechanism in mechanisms]
        confirm(f"Delete the user {name}, whose clients can then no longer log in?", passwords)

    async def main(admin: Admin) -> None:
        try:
            await admin.access.delete_user(name)
        except KafkaError as error:
            if error.code is ErrorCode.RESOURCE_NOT_FOUND:
                raise KafkaError(error.code, missing) from error
            raise

    run_admin(bootstrap_server, main)
    print_done(f"Deleted user {name}.", as_json=as_json, deleted=name)

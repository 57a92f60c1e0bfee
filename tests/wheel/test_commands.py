"""The command `ottla`, with nothing installed but the wheel and its declared dependencies."""

from __future__ import annotations

from pathlib import Path

from tests.kit.certificates import plain_authority
from tests.wheel.environment import Environment


def test_every_command_has_help(installed: Environment) -> None:
    assert "serve" in installed.run("ottla --help")
    assert "serve" in installed.run("ottla", status=None)  # the exit status depends on Typer's version
    shown = installed.run(f"python -P {Path(__file__).with_name('every_help.py')}").splitlines()
    assert {"check", "dump", "topics create", "connect doctor oracle"} <= set(shown)


def test_the_demo_reads_every_record(installed: Environment) -> None:
    assert installed.run("ottla demo --clicks 5000 --payments 2000").count("7,000 of 7,000 records read") == 2


def test_a_secured_broker_is_found_by_its_client_file_and_checked_offline(installed: Environment) -> None:
    with installed.serving("ottla serve --secure --port 0 --data-dir data"):
        output = installed.run(
            """export OTTLA_CLIENT_CONFIG=data/security/client.properties
            ottla topics create orders --partitions 1
            echo hello | ottla produce orders
            ottla consume orders --group readers --from-beginning -n 1
            ottla groups describe readers --json"""
        )
    assert "hello" in output.splitlines()
    with installed.serving("ottla serve --secure --port 0 --data-dir data"):  # on another port
        assert "orders" in installed.run("OTTLA_CLIENT_CONFIG=data/security/client.properties ottla topics list")
    assert "orders" in output.splitlines()[-1]
    installed.run("ottla check data")
    assert "hello" in installed.run("ottla dump data/orders-0/*.log --records")
    installed.run("ottla dump data/orders-0/*.snapshot")  # reading a snapshot needs CRC-32C


def test_a_ca_without_key_usage_is_trusted(installed: Environment) -> None:
    authority, server = plain_authority(installed.directory)
    installed.write("client.properties", f"security.protocol=SSL\nssl.ca.location={authority}\n")
    settings = "--set listeners=SSL://localhost:0 --set security.inter.broker.protocol=SSL --set ssl.keystore.type=PEM"
    with installed.serving(f"ottla serve {settings} --set ssl.keystore.location={server}") as (line, *_):
        installed.run(f"OTTLA_CLIENT_CONFIG=client.properties ottla topics list -b {line.rpartition('://')[2]}")

"""Runs a command, and checks that the batch decoder of a format has read its records."""

import os
import subprocess

DECODERS = {"avro": "native AVRO", "protobuf": "native PROTOBUF", "json_schema": "native JSON"}


def run_with_batch_decoder(format: str, *command: str) -> str:
    """Return the command's standard output."""
    done = subprocess.run(
        command, env=os.environ | {"OTTLA_LOG_LEVEL": "debug"}, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert f"{DECODERS[format]} decoded 2 records" in done.stderr, done.stderr
    assert "Python converted 0 values" in done.stderr, done.stderr
    assert "one by one" not in done.stderr, done.stderr
    return done.stdout

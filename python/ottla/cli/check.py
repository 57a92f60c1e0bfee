"""`ottla check DIR`."""

from __future__ import annotations

import os
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from ottla.cli.output import print_json
from ottla.offline.check import Summary, check_directory, holds_kafka_data
from ottla.offline.finding import Finding, Severity

app = typer.Typer(add_completion=False)


@app.command()
def check(
    directory: Annotated[
        Path, typer.Argument(help="A data directory, or one partition's.", exists=True, file_okay=False)
    ],
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
) -> None:
    """Verify every batch and index in a directory, and report the location of any corruption.

    Changes nothing. The exit status is 1 if records are corrupt, 2 if there is no Kafka data, and 0 otherwise: a torn
    tail is normal after a crash.

    Example: ottla check ./data
    """
    if not holds_kafka_data(directory):
        inside = [path for path in sorted(directory.iterdir()) if os.path.exists(path / "meta.properties")]
        text = f"{directory} holds no Kafka data"
        print(f"ottla: {text}{f'; {inside[0]} does' if inside else ''}", file=sys.stderr)
        raise typer.Exit(2)
    summary = Summary()
    findings = list(check_directory(directory, summary))
    corrupted = any(f.severity is Severity.CORRUPTION for f in findings)
    if as_json:
        print_json({**asdict(summary), "corrupt": corrupted, "findings": [_row(f) for f in findings]})
    else:
        for finding in findings:
            where = "" if finding.position is None else f" at byte {finding.position}"
            print(f"{finding.severity.value}: {finding.path}{where}: {finding.message}")
        print(
            f"{summary.partitions} partitions, {summary.segments} segments, {summary.batches} batches, "
            f"{summary.records} records, {summary.size_bytes} bytes: {'CORRUPT' if corrupted else 'intact'}"
        )
    if corrupted:
        raise typer.Exit(1)


def _row(finding: Finding) -> dict[str, object]:
    return {
        "severity": finding.severity.value,
        "path": str(finding.path),
        "position": finding.position,
        "message": finding.message,
    }

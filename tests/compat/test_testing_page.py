"""The examples of docs/testing.md for third-party clients."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.kit.plugin import examples, run_pytest

pytestmark = pytest.mark.compat


def test_the_examples_of_the_page_run(tmp_path: Path) -> None:
    status, output = run_pytest(tmp_path, examples(with_other_clients=True))
    assert status == 0, output

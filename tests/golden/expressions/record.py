"""Record what RE2/J matches: `python -m tests.golden.expressions.record RE2J_JAR`.

The jar is among Apache Kafka's libraries. `re2j-1.8.json` holds the texts, and for each expression those that it
matches in full, or null if it is invalid. To add an expression, first write it there with any result.
"""

from __future__ import annotations

import json
import subprocess
import sys
from base64 import b64encode
from pathlib import Path

HERE = Path(__file__).parent
TABLE = HERE / "re2j-1.8.json"


def main(jar: str) -> None:
    table = json.loads(TABLE.read_text())
    texts, expressions = table["texts"], [*table["matches"]]
    lines = [str(len(texts)), *(b64encode(text.encode()).decode() for text in (*texts, *expressions))]
    command = ["java", "-cp", jar, str(HERE / "Match.java")]
    said = subprocess.run(command, input="\n".join(lines) + "\n", capture_output=True, text=True, check=True).stdout
    for expression, result in zip(expressions, said.splitlines(), strict=True):
        found = [text for text, mark in zip(texts, result, strict=False) if mark == "1"]
        table["matches"][expression] = None if result == "rejected" else found
    rows = ",\n".join(f"  {json.dumps(key)}: {json.dumps(value)}" for key, value in table["matches"].items())
    TABLE.write_text(f'{{\n "texts": {json.dumps(texts)},\n "matches": {{\n{rows}\n }}\n}}\n')


if __name__ == "__main__":
    main(sys.argv[1])

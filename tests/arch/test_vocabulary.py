"""Identifiers and file names use Kafka's terms (CONTRIBUTING.md). Comments and strings are not checked."""

from __future__ import annotations

import os
import re

import pytest

from tests.arch.test_tidy import ROOT, SOURCES, name

REPLACEMENTS = {
    "answer answers answered answering unanswered": "response, respond or result",
    "ask asks asked asking": "request or query",
    "trouble troubles troubled": "fault or error",
    "refuse refuses refused refusal refusals": "reject or rejection",
    "damage damages damaged": "corruption",
    "nobody somebody whoever": "the role, such as caller or leader",
    "anew": "again or re-",
    "told": "reported",
    "mend mends mended": "repair",
    "forget forgets forgetful forgetting": "evict, expire or unregister",
}
BY_WORD = {word: better for words, better in REPLACEMENTS.items() for word in words.split()}
CANDIDATES = re.compile(r"answer|trouble|refus|damage|nobody|somebody|whoever|anew|told|mend|forget|ask(?<!task)")
"""Finds the few lower-cased files that are worth tokenizing."""

EXEMPT = re.compile(r"(?i:connection_?refused|refuses_connections)|^REFUSED_S$|^SMTP")
"""Names for ECONNREFUSED, and the exceptions of smtplib."""
ALLOWED = {
    "python/ottla/testing/sinks/": {"refused"},  # ECONNREFUSED
}
"""Exceptions by path prefix."""

DOUBLE_QUOTED = r'"(?s:\\.|[^"\\])*"'
IDENTIFIERS = {
    ".py": re.compile(rf"""#.*|"{{3}}(?s:.*?)"{{3}}|'{{3}}(?s:.*?)'{{3}}|{DOUBLE_QUOTED}|'(?:\\.|[^'\\])*'|(\w+)"""),
    ".rs": re.compile(rf"""//.*|r#"(?s:.*?)"#|{DOUBLE_QUOTED}|'(?:\\.|[^'\\])'|(\w+)"""),
}
"""By suffix. The only group is empty for a comment or a string."""
IDENTIFIERS[".pyi"] = IDENTIFIERS[".py"]


def advice(identifier: str) -> list[str]:
    """Return the replacement of each word to avoid in a name, which may be in snake case or in camel case."""
    words = [] if EXEMPT.search(identifier) else re.findall(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+", identifier)
    return [BY_WORD[word] for word in map(str.lower, words) if word in BY_WORD]


def avoided_identifiers(text: str, suffix: str) -> set[str]:
    if not CANDIDATES.search(text.lower()):
        return set()
    found = set(IDENTIFIERS[suffix].findall(text))
    return {identifier for identifier in found if CANDIDATES.search(identifier.lower()) and advice(identifier)}


@pytest.mark.parametrize(
    ("suffix", "text", "expected"),
    [
        (".py", 'wire.ask(task, "answer")  # told\nclass _NoAnswer: """Nobody."""', {"ask", "_NoAnswer"}),
        (".py", "except ConnectionRefusedError as troubleshooting: amend(mask)", set()),
        (".rs", "fn f<'a>(is_told: &'a u8) { g('\"', \"ask\"); } // anew", {"is_told"}),
    ],
)
def test_only_whole_words_of_identifiers_count(suffix: str, text: str, expected: set[str]) -> None:
    assert avoided_identifiers(text, suffix) == expected


def test_identifiers_use_standard_terms() -> None:
    found = {
        f"{name(path)}: {identifier}": advice(identifier)
        for path in SOURCES
        if path.suffix in IDENTIFIERS
        for identifier in avoided_identifiers(path.read_text(), path.suffix)
        if not any(name(path).startswith(prefix) and identifier in names for prefix, names in ALLOWED.items())
    }
    assert not found, f"rename these: {found}"


def test_file_names_use_standard_terms() -> None:
    found = {}
    for top in ("python", "rust", "tests", "bench", "examples"):
        for folder, folders, files in os.walk(ROOT / top):
            folders[:] = [each for each in folders if each not in ("__pycache__", "node_modules", "target")]
            found |= {f"{folder}/{file}": better for file in files if (better := advice(file))}
    assert not found, f"rename these: {found}"

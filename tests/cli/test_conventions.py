"""Every command follows docs/cli.md. The tables of that page are the input of these tests."""

from __future__ import annotations

import re
from collections import defaultdict
from datetime import timedelta
from typing import Any

import pytest
import typer

from ottla._common.durations import format_duration, parse_duration
from tests.cli.command_lines import ROOT, TREE, lines_in, problem_of, project_lines, words_of
from tests.kit.commands import Ottla, ottla

__all__ = ["ottla"]  # a fixture

COMMANDS = {name.removeprefix("ottla "): one for name, one in TREE.items() if not hasattr(one, "list_commands")}
PAGE = (ROOT / "docs/cli.md").read_text()
SERVERS = {"serve", "registry", "connect run", "connect worker", "console", "dev", "cluster up", "streams run"}
JSON_ALWAYS = {"connect preview"}
DURATIONS = {"--timeout", "--sample", "--interval", "--older-than", "--within", "--lifetime"}
DURATIONS |= {"--backoff", "--max-backoff", "--lock-duration"}
OTHER_SPELLINGS = re.compile(
    r"--(.*-(ms|s|sec|seconds|minutes|hours|days)|days|wait|watch|patience|deadline|.+-timeout|no-confirm|assume-yes"
    r"|config-file|(?!client-|from-|to-|write-).+-config|(.+-)?(property|properties)|preview|validate-only|plan|servers?)"
)


def documented(heading: str, pattern: str) -> set[Any]:
    """Return the matches in one section of the page."""
    return set(re.findall(pattern, PAGE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0], re.MULTILINE))


def parameters(command: Any) -> list[Any]:
    return list(command.get_params(typer.Context(command, help_option_names=["-h", "--help"])))


def options(command: Any) -> dict[str, Any]:
    """Return a command's options by their long names."""
    return {max(one.opts, key=len): one for one in parameters(command) if one.param_type_name == "option"}


def having(option: str) -> set[str]:
    return {name for name, command in COMMANDS.items() if option in options(command)}


def test_the_whole_tree_is_checked() -> None:
    assert {"serve", "dev", "apply", "topics delete", "connect doctor oracle"} <= COMMANDS.keys()
    assert not [name for name in COMMANDS if not re.fullmatch(r"[a-z]+([ -][a-z]+)*", name)]


@pytest.mark.parametrize("name", COMMANDS)
def test_options(name: str) -> None:
    shorts = documented("Options", r"`(-\w)`,? (?:for )?`(--[\w-]+)") | {("-p", "--partitions")}
    for long, option in options(COMMANDS[name]).items():
        assert re.fullmatch(r"--[a-z]+(-[a-z]+)*", long)
        assert not OTHER_SPELLINGS.fullmatch(long)
        assert not option.hidden
        assert {(other, long) for other in (*option.opts, *option.secondary_opts) if other != long} <= shorts
        assert {short for short, of in shorts if of == long} <= set(option.opts)
        assert (option.metavar == "DURATION") == (long in DURATIONS), long
        assert (option.metavar == "KEY=VALUE" and option.multiple) == (long == "--set"), long
        if long in ("--config", "--client-config", "--file"):
            assert (option.metavar, option.multiple) == ("FILE", False)
    assert name in having("--json") or name in SERVERS | JSON_ALWAYS
    assert name in having("--client-config") or name not in having("--bootstrap-server")


def test_a_name_takes_the_same_kind_of_value_everywhere() -> None:
    kinds = defaultdict[str, set[str]](set)
    for command in COMMANDS.values():
        for long, option in options(command).items():
            kinds[long].add(option.metavar)
    assert {long: found for long, found in kinds.items() if len(found) > 1} == {}
    for long, placeholder in documented("Options", r"`(--[\w-]+)(?: ([A-Z:=]+))?`"):
        assert kinds[long] == {placeholder} or (kinds[long] and not placeholder), long


def test_commands_that_destroy_confirm_or_show_a_plan() -> None:
    requesting, planning = documented("Confirmations", r"^\| `ottla ([a-z -]+?)(?: --\w+)?` \|"), having("--execute")
    assert requesting == having("--yes")
    assert planning == documented("Previews", r"`ottla ([a-z -]+)`") - having("--dry-run")
    assert not planning & (requesting | having("--dry-run"))
    assert {
        name for name in COMMANDS if re.search(r"\b(delete|reset|abort|purge|drop)\b", name)
    } <= requesting | planning


@pytest.mark.parametrize("name", COMMANDS)
def test_help(name: str, ottla: Ottla) -> None:
    command = COMMANDS[name]
    assert all(one.help for one in parameters(command))
    examples = list(lines_in(command.help.partition("Example: ")[2].partition("\n")[0]))
    assert any(f"{line.text} ".startswith(f"ottla {name} ") for line in examples)
    assert [problem_of(line) for line in examples] == [None] * len(examples)
    shown = ottla(*name.split(), "-h")
    assert (shown.status, shown.err, re.findall(rb"<[a-z\[\] ]+>", shown.out)) == (0, "", [])


@pytest.mark.parametrize("name", TREE)
def test_a_usage_error_is_one_line_on_stderr_with_status_2(name: str, ottla: Ottla) -> None:
    ran = ottla(*name.split()[1:], "--no-such-option")
    assert (ran.status, ran.out) == (2, b"")
    assert re.fullmatch(rf"ottla: No such option.*--no-such-option.*`{name} --help`\.\n", ran.err)


@pytest.mark.parametrize("name", sorted(having("--bootstrap-server") & having("--json") - {"apply", "certs client"}))
def test_a_failure_is_reported_on_stderr_with_status_1(
    name: str, ottla: Ottla, monkeypatch: pytest.MonkeyPatch, tmp_path: Any
) -> None:
    async def unreachable(*_: object, **__: object) -> None:
        raise ConnectionRefusedError("no broker")

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("ottla.client.lowlevel.Network.reach", unreachable)
    (example, *_) = lines_in(COMMANDS[name].help.partition("Example: ")[2])
    url = ["--url", "http://127.0.0.1:1"] * (name in having("--url"))
    ran = ottla(*words_of(example.text)[1:], *url, *["--yes"] * (name in having("--yes")), stdin=b"line\n")
    assert (ran.status, ran.out) == (1, b"")
    assert re.fullmatch(r"(ottla: .+\n)+", ran.err)


@pytest.mark.parametrize("singular", ["topic", "group", "queue", "acl", "user", "quota", "config", "cert", "stream"])
def test_a_singular_is_no_alias(singular: str, ottla: Ottla) -> None:
    ran = ottla(singular, "list")
    assert (ran.status, f"Did you mean '{singular}s'?" in ran.err) == (2, True)


@pytest.mark.parametrize(("text", "ms"), [("0", 0), ("1500ms", 1500), ("90s", 90_000), ("5m", 3e5), ("7d", 6048e5)])
def test_durations(text: str, ms: float) -> None:
    assert (parse_duration(text), format_duration(timedelta(milliseconds=ms))) == (timedelta(milliseconds=ms), text)


@pytest.mark.parametrize("text", ["5", "", "-1s", "1h30m", "1e3s", "5 s", "٥s", "99999999d", "nan"])
def test_other_durations_are_rejected(text: str, ottla: Ottla) -> None:
    ran = ottla("consume", "t", f"--timeout={text}")
    assert (ran.status, "--timeout" in ran.err) == (2, True)


def test_every_command_line_in_docs_and_messages_parses() -> None:
    lines = list(project_lines())
    assert len(lines) > 500
    assert [f"{path}: {line.text}: {problem}" for path, line in lines if (problem := problem_of(line))] == []


@pytest.mark.parametrize(
    "text",
    [
        "Run `ottla topic list`.",
        "`ottla topics lst`",
        "echo a | ottla produce",
        "ottla topics create t \\\n  --config a=b",
        "ottla tables sync t --location l --config a=b",
        "kubectl exec p -- ottla consume t --timeout 5",
        "`ottla consume t u`",
        "$ ottla nothing",
    ],
)
def test_wrong_command_lines_are_found(text: str) -> None:
    (line,) = lines_in(text)
    assert problem_of(line)

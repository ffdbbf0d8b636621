"""Every command line that the source builds is whole, and keeps its target. No other place writes one."""

import ast
import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

import click
import pytest

import lakebase_operator
from lakebase_operator.cli.commands_and_options import lakebase, plugin
from lakebase_operator.cli.parsing import Program, Verb
from lakebase_operator.command_lines import PLUGIN, Commands
from lakebase_operator.summary.explanations import EXPLANATIONS

pytestmark = pytest.mark.long

SOURCE = Path(lakebase_operator.__file__).parent
ODD = "it's  $(a) b"
VERBS = "|".join({*lakebase().commands, *plugin().commands} - {"engine"})
BY_HAND = re.compile(rf"`(?:kubectl )?lakebase (?:{VERBS})\b|\b(?:[Rr]un|[Ss]ee|[Uu]se|[Ww]atch) `(?:{VERBS})\b[^`]*`")
WITHOUT_TARGET = {
    "cli/commands_and_options.py": "the help",
    "platform/local/git_ignore.py": "names the writer of a file",
    "api/postgres.py": "`render` needs no lakebase",
    "api/bootstrap.py": "a rule of the CRD, which the API server checks",
}


@cache
def nodes() -> list[tuple[str, ast.AST]]:
    """Returns the source's calls and constants with their files, without docstrings."""
    found: list[tuple[str, ast.AST]] = []
    for path in SOURCE.rglob("*.py"):
        every = list(ast.walk(ast.parse(path.read_text())))
        docstrings = {id(node.value) for node in every if isinstance(node, ast.Expr)}
        is_wanted = (
            it
            for it in every
            if isinstance(it, ast.Call) or (isinstance(it, ast.Constant) and id(it) not in docstrings)
        )
        found += [(str(path.relative_to(SOURCE)), node) for node in is_wanted]
    return found


def texts() -> list[tuple[str, str]]:
    """Returns the source's strings with their files."""
    return [(file, it.value) for file, it in nodes() if isinstance(it, ast.Constant) and isinstance(it.value, str)]


def built() -> Iterator[tuple[str, tuple[str | None, ...]]]:
    """Yields the verb and the arguments of each command that the source builds. None stands for a computed argument."""
    for _, node in nodes():
        match node:
            case ast.Call(
                ast.Name("command") | ast.Attribute(attr="command" | "anywhere"), [ast.Constant(str(verb)), *rest]
            ) if all(isinstance(it, ast.Constant | ast.Name | ast.Attribute) for it in rest):
                yield verb, tuple(str(it.value) if isinstance(it, ast.Constant) else None for it in rest)
            case _:
                pass
    yield from ((verb, ()) for _, text in texts() for verb in re.findall(r"`\{([a-z][a-zA-Z -]*)\}`", text))
    yield from ((it.verb, tuple(it.operand.split())) for it in EXPLANATIONS.values() if it.verb)


def parsed(program: Program, line: str, monkeypatch: pytest.MonkeyPatch) -> dict[str, object]:
    """Gives a line to its program; returns the verb's parameters, or none after a usage error."""
    found: dict[str, object] = {}

    def invoke(_: Verb, context: click.Context) -> None:
        found.update(context.params)

    monkeypatch.setattr(Verb, "invoke", invoke)
    with suppress(SystemExit):
        program.run("lakebase", shlex.split(line.partition("lakebase ")[2]))
    return found


@pytest.mark.promise("A printed command acts on the lakebase or the branch that it was printed for")
def test_each_command_is_accepted_as_printed_with_its_target(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: `kubectl lakebase restore --undo demo` took the lakebase's name for a kept state."""
    platforms = [
        (lakebase(), Commands(directory=f"/{ODD}"), {"root": Path(f"/{ODD}")}),
        (
            plugin(),
            Commands(PLUGIN, "demo", namespace="shop", context=ODD),
            {"lakebase": "demo", "namespace": "shop", "context": ODD},
        ),
    ]
    samples = {"NAME": "dev", "TRANSACTION": "7"}
    wrong: list[str] = []

    for verb, arguments in (every := set(built())):
        for program, command, target in platforms:
            if verb.split()[0] not in program.commands or (verb == "extension add" and command.program == PLUGIN):
                continue
            # A computed argument is a number or a name.
            lines = [
                command(verb, *(free if it is None else samples.get(it, it) for it in arguments))
                for free in ("18", "dev")
            ]
            if not any(target.items() <= parsed(program, line, monkeypatch).items() for line in lines):
                wrong.append(lines[0])

    assert len(every) > 30
    assert wrong == []


def test_a_branch_stays_the_target_except_of_verbs_about_its_lakebase() -> None:
    """`restore` refuses a branch. Without `--branch` it would change the parent."""
    local, remote = Commands(branch="dev"), Commands(PLUGIN, "demo", "dev")

    assert [local("restore --undo"), local("branch reset", "dev"), local("down")] == [
        "lakebase restore --undo --branch dev",
        "lakebase branch reset dev",
        "lakebase down",
    ]
    assert [remote("revert", 7), remote("branch list")] == [f"{PLUGIN} revert dev 7", f"{PLUGIN} branch list demo"]


def test_no_message_writes_a_command_by_hand() -> None:
    """Such a command lacks its target. Use `Commands`; for another lakebase, write "the command `promote`"."""
    assert [
        (file, it[0]) for file, text in texts() if file not in WITHOUT_TARGET and (it := BY_HAND.search(text))
    ] == []

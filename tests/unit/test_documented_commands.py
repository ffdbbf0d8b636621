"""Every command and option in the documents exists, and a test runs each documented block of commands."""

import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from lakebase_operator.cli.commands_and_options import lakebase, operator, plugin
from lakebase_operator.cli.parsing import Verb
from lakebase_testing.documents import NOT_TYPED, TOP, blocks, commands, documents, prose

PROGRAMS = {"lakebase": lakebase(), "lakebase-operator": operator(), "kubectl lakebase": plugin()}

SPAN = re.compile(r"`([^`\n]+)`")
COMMENT = re.compile(r"(?:^|(?<=\s))#.*$", re.MULTILINE)
END_OF_COMMAND = re.compile(r"[;&()\n]|\s\|\s|\|\|")
# In the reference: an option's row with its platform's mark, and a line that names options of another section's table.
OPTION = re.compile(r"^\| `(-.+?)` \| ?(\*\*.+?\*\*)?", re.MULTILINE)
OPTIONS_ELSEWHERE = re.compile(r"^\[.+\]\(#(.+)\): (.+)$", re.MULTILINE)


def verbs(command: click.Command, name: str) -> Iterator[tuple[str, set[str]]]:
    """Yields each verb of a Python program with its options."""
    if isinstance(command, Verb) and not command.hidden:
        options = [param for param in command.params if isinstance(param, click.Option) and not param.hidden]
        yield name, {spelling for option in options for spelling in (*option.opts, *option.secondary_opts)}
    inner = command.commands if isinstance(command, click.Group) else command.forms if isinstance(command, Verb) else {}
    for word, form in inner.items():
        yield from verbs(form, f"{name} {word}")


def listed(page: str, without: str = "") -> dict[str, set[str]]:
    """Returns the options under each heading of a page in docs/reference/, but for those with the mark `without`."""
    parts = (TOP / "docs" / "reference" / page).read_text().split("\n## ")[1:]
    sections = {heading: rest for heading, _, rest in (part.partition("\n") for part in parts)}
    tables = {heading.lower().replace(" ", "-"): OPTION.findall(rest) for heading, rest in sections.items()}
    del sections["Shared options"]
    found: dict[str, set[str]] = {}
    for command, rest in sections.items():
        if not (without and rest.lstrip().startswith(without)):
            rows = OPTION.findall(rest)
            for anchor, flags in OPTIONS_ELSEWHERE.findall(rest):
                rows += [row for row in tables[anchor] if spellings(row[0]) & set(SPAN.findall(flags))]
            found[command] = spellings(" ".join(names for names, mark in rows if not without or mark != without))
    return found


def spellings(names: str) -> set[str]:
    """Returns the options in the first cell of a row: `-f, --file FILE` has two."""
    return set(re.findall(r"(?:^|(?<= ))--?[\w-]+", names))


def existing() -> dict[str, set[str]]:
    """Returns the options of each command. The engine's come from its reference, which needs no build."""
    found = {verb: options for name, program in PROGRAMS.items() for verb, options in verbs(program, name)}
    for command, options in listed("lakebase.md").items():
        found[command] = options
        # The word `engine` is optional, so `lakebase status` and `lakebase fence` have the engine's options, too.
        found.setdefault(command.replace("lakebase engine ", "lakebase "), set()).update(options)
    return found


COMMANDS = existing()


def code(path: Path) -> list[str]:
    """Returns a document's shell blocks, without comments, and its inline code spans."""
    shown = [*blocks(path, "bash"), *blocks(path, "")]
    return [*(COMMENT.sub("", block.replace("\\\n", " ")) for block in shown), *SPAN.findall(prose(path))]


def typed(path: Path) -> Iterator[str]:
    """Yields the Lakebase commands in a document, starting at the program's name."""
    for part in code(path):
        for command in END_OF_COMMAND.split(part):
            found = re.search(r"(?:^|(?<=\s))(?:kubectl lakebase|lakebase-operator|lakebase) [a-z].*", command)
            # Not commands: `lakebase-operator charts/...` is a Helm release name, and `lakebase fence|grant` lists two
            # commands.
            if found is not None and not set("/|") & set(found[0].split()[1]):
                yield found[0]


def fault(command: str) -> str:
    """Returns what is wrong with a command, or "" if the command and its options exist."""
    names = [name for name in COMMANDS if f"{command} ".startswith(f"{name} ")]
    if not names:
        is_group = any(name.startswith(f"{command.strip()} ") for name in COMMANDS)
        return "" if is_group else f"{command}: there is no such command"
    name = max(names, key=len)
    # Options after `--` belong to another program.
    given = re.findall(r"(?<=\s)--?[a-z][\w-]*", command.removeprefix(name).partition(" -- ")[0])
    unknown = set(given) - COMMANDS[name]
    return f"{name} has no {', '.join(sorted(unknown))}" if unknown else ""


@pytest.mark.parametrize("path", documents(), ids=lambda path: str(path.relative_to(TOP)))
def test_documented_commands_and_options_exist(path: Path) -> None:
    """Otherwise a renamed option would remain in a document and fail for its readers."""
    assert [wrong for command in typed(path) if (wrong := fault(command))] == []


def test_the_commands_of_documents_are_found() -> None:
    """If the parser found no commands or no faults, the check of commands and options would pass vacuously."""
    found = [command for path in documents() for command in typed(path)]

    assert len(found) > 60
    assert fault("lakebase-operator local up -f x --port 1") == ""
    assert fault("kubectl lakebase status demo --wtach") == "kubectl lakebase status has no --wtach"
    assert fault("lakebase-operator local stop") == "lakebase-operator local stop: there is no such command"


@pytest.mark.parametrize(
    ("program", "without", "common"),
    [
        ("lakebase", "**Kubernetes only.**", {"--dir"}),
        ("kubectl lakebase", "**Local only.**", {"-n", "--namespace", "--context"}),
    ],
)
def test_the_reference_has_exactly_the_commands_and_options_of_each_platform(
    program: str, without: str, common: set[str]
) -> None:
    """One page describes two programs, so a missing mark would promise an option that a platform lacks."""
    alone = re.compile("completion|^lakebase list$")
    documented = {
        f"{program} {command.partition('lakebase ')[2]}": options | (set[str]() if alone.search(command) else common)
        for command, options in listed("commands.md", without).items()
        if not command.startswith("lakebase-operator ")
    }

    assert documented == dict(verbs(PROGRAMS[program], program))


def test_the_reference_has_the_commands_of_the_operator() -> None:
    """The page lists the operator's own commands, and says that the others are those of `lakebase`."""
    own = {name: options for name, options in listed("commands.md").items() if name.startswith("lakebase-operator ")}
    long = dict(verbs(lakebase(), "lakebase-operator local"))
    long["lakebase-operator completion"] = long.pop("lakebase-operator local completion")

    assert own | long == dict(verbs(operator(), "lakebase-operator"))


def test_every_command_is_typed_by_a_test() -> None:
    """These suites fetch commands by document and heading. `NOT_TYPED` lists the exceptions."""
    files = [
        file
        for suite in ("integration", "e2e", "wheel", "release")
        for file in (TOP / "tests" / suite).glob("test_*.py")
    ]
    asked = re.findall(r'\bcommands\("([^"]+)"(?:, "([^"]+)")?\)', "".join(file.read_text() for file in files))
    there = [
        (str(path.relative_to(TOP)), heading)
        for path in documents()
        for heading in re.findall(r"^## (.+)$", prose(path), re.MULTILINE)
        if any(commands(str(path.relative_to(TOP)), heading))
    ]

    assert len(there) > 15
    assert [place for place in there if place not in asked and (place[0], "") not in asked] == []


def test_every_exception_in_not_typed_matches_a_command() -> None:
    """A stale exception could exempt a command that is documented later."""
    shown = "\n".join(block for path in documents() for block in blocks(path, "bash"))

    assert [pattern for pattern in NOT_TYPED if not re.search(pattern, shown, re.MULTILINE)] == []


def test_targets_of_make_exist() -> None:
    """Otherwise a reader would be the first to notice a renamed target."""
    targets = set(re.findall(r"^([a-z0-9-]+):", (TOP / "Makefile").read_text(), re.MULTILINE))
    for path in documents():
        assert set(re.findall(r"^make ([a-z][a-z0-9-]*)", "\n".join(code(path)), re.MULTILINE)) <= targets, path

"""Which command lines the three programs accept, and what they answer to a slip."""

import inspect
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import click
import pytest

from lakebase_operator.cli.commands_and_options import lakebase, operator, plugin
from lakebase_operator.cli.parsing import Verb
from lakebase_operator.cli.verb_loader import load
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.engine import Engine
from lakebase_operator.platform.local.passwords import Passwords
from lakebase_operator.postgres.login import Login

PROGRAMS = {"lakebase": lakebase(), "lakebase-operator": operator(), "kubectl lakebase": plugin()}
Parse = Callable[[str], dict[str, object]]


@pytest.fixture
def parse(monkeypatch: pytest.MonkeyPatch) -> Parse:
    """Returns the parameters of a command line, and checks that the verb's function takes them. Runs no verb."""
    found: dict[str, object] = {}

    def invoke(verb: Verb, context: click.Context) -> None:
        *openers, function = (inspect.signature(load(name)) for name in verb.functions)
        own = {key: it for key, it in context.params.items() if not openers or key not in openers[0].parameters}
        function.bind(*[None] * (len(openers) + ("person" in function.parameters)), **own)
        found.update(context.params, verb=context.info_name)

    def parse(line: str) -> dict[str, object]:
        found.clear()
        name = next(name for name in PROGRAMS if line.startswith(f"{name} "))
        PROGRAMS[name].run(name, shlex.split(line.removeprefix(name)))
        return found

    monkeypatch.setattr(Verb, "invoke", invoke)
    return parse


def test_released_command_lines_stay_valid(parse: Parse) -> None:
    """Scripts have copied them. A new option can make a shortened one ambiguous."""
    lines = Path(__file__).with_name("released_lines.txt").read_text().splitlines()

    assert sum(bool(parse(line)) for line in lines if not line.startswith("#")) > 90


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("lakebase up", {"ui": None, "port": None, "root": None, "foreground": False}),
        ("lakebase status", {"root": Path(".lakebase")}),
        ("lakebase up --ui --no -f=a --dir x --dir=y=z", {"ui": False, "file": Path("a"), "root": Path("y=z")}),
        ("lakebase up -fa=b --ui", {"file": Path("a=b"), "ui": True}),
        ("lakebase restore --undo -y", {"undo": "", "yes": True, "to": None}),
        ("lakebase restore --undo ab12", {"undo": "ab12"}),
        (
            "lakebase psql -At --dir d -c 'select 1' -- --dir -h",
            {"passed_on": ("-At", "-c", "select 1", "--dir", "-h")},
        ),
        ("lakebase psql -qh x --port=1 --read", {"passed_on": ("-qh", "x", "--port=1"), "read_only": True}),
        ("lakebase branch --name list --on-create-sql '-- a note'", {"name": "list", "on_create_sql": ("-- a note",)}),
        ("lakebase branch --dir list create dev", {"verb": "branch create", "name": "dev", "root": Path("list")}),
        ("lakebase export out --at 0/30", {"to": Path("out"), "at": "0/30"}),
        ("kubectl lakebase branch list -n shop", {"verb": "branch", "lakebase": "list"}),
        ("kubectl lakebase branch create --name dev", {"verb": "branch", "lakebase": "create"}),
        ("kubectl lakebase --names shop branch list list", {"verb": "branch list", "lakebase": "list"}),
        ("kubectl lakebase logs -fn shop demo", {"follow": True, "namespace": "shop", "member": ""}),
    ],
)
def test_words_keep_their_meaning(parse: Parse, line: str, expected: dict[str, object]) -> None:
    """Click alone reads many of these in another way."""
    assert expected.items() <= parse(line).items()


@pytest.mark.parametrize(
    ("line", "status", "text"),
    [
        ("lakebase restor", 2, "'restore'"),
        ("lakebase status --wtach", 2, "Usage: lakebase status "),
        ("lakebase branch dev", 2, "write one of create, list, extend, reset, diff, delete"),
        ("lakebase branch --nmae dev", 2, "--name"),
        ("lakebase up --dir --ui", 2, "'--dir' requires an argument"),
        ("lakebase down --d", 2, "--d could mean --dir or --delete-data"),
        ("lakebase restore", 2, "required: --to or --before or --undo"),
        ("lakebase restore --undo --to 0/1", 2, "--to is not allowed with --undo"),
        ("lakebase branch create dev --to 0/1 --before 7", 2, "--at is not allowed with --before"),
        ("lakebase branch --name dev --extend never --delete", 2, "--delete is not allowed with --extend"),
        ("lakebase --help", 0, "  engine  "),
        ("lakebase backup -h", 0, "  list  "),
        ("kubectl lakebase branch create -h", 0, "Usage: kubectl lakebase branch create [OPTIONS] LAKEBASE NAME"),
    ],
)
def test_help_and_slips_name_the_command_meant(
    parse: Parse, line: str, status: int, text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Regression: an unknown option printed the usage of `lakebase-operator`."""
    with pytest.raises(SystemExit) as ended:
        parse(line)

    assert ended.value.code == status
    assert text in "".join(capsys.readouterr())


@pytest.mark.parametrize(
    ("typed", "word"), [("swi", "switchover"), ("branch cr", "create"), ("branch create a --ex", "--expires-after")]
)
def test_the_shell_completes_words(
    typed: str, word: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The script that `completion` prints calls the program with these variables."""
    assert lakebase().run("lakebase", ["completion", "zsh"]) == 0
    assert "_LAKEBASE_COMPLETE=zsh_complete lakebase" in capsys.readouterr().out
    monkeypatch.setenv("_LAKEBASE_COMPLETE", "bash_complete")
    monkeypatch.setenv("COMP_WORDS", f"lakebase {typed}")
    monkeypatch.setenv("COMP_CWORD", str(len(typed.split())))

    lakebase().run("lakebase", [])

    assert capsys.readouterr().out.split() == [f"plain,{word}"]


@pytest.mark.parametrize("word", ["dsn", "--help"])
@pytest.mark.long
def test_quick_commands_load_no_large_library(word: str, tmp_path_factory: pytest.TempPathFactory) -> None:
    """Each of these takes longer to load than the command takes to run."""
    directory = Directory(tmp_path_factory.mktemp("q"))
    directory.create(Settings("demo", Engine("", "", "", ""), ""))
    Passwords(directory.secrets).keep(Login("127.0.0.1", 1, "app", "secret", "app"))
    line = [sys.executable, "-X", "importtime", "-m", "lakebase_operator", "local", word]
    line += ["--dir", str(directory.root)] if word == "dsn" else []

    loaded = subprocess.run(line, capture_output=True, text=True, check=True).stderr.split()

    large = {"click", "asyncio", "pydantic", "psycopg", "rich", "aiohttp", "kubernetes", "yaml"}
    assert large.intersection(loaded) == {"click"}


@pytest.mark.parametrize(
    "line", ["lakebase branch diff dev --database shop", "kubectl lakebase branch diff --database shop demo dev"]
)
def test_option_that_only_a_subcommand_has_takes_its_value(parse: Parse, line: str) -> None:
    """Regression: only `--database=shop` worked."""
    assert (parse(line)["database"], parse(line)["name"]) == ("shop", "dev")

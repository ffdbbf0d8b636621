"""Exit statuses and error messages of the `lakebase-operator` command line."""

import subprocess
import sys
from pathlib import Path

import pytest

from lakebase_operator.__main__ import main
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.engine import Engine


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs the command line as a user would."""
    return subprocess.run(
        [sys.executable, "-m", "lakebase_operator", *arguments], capture_output=True, text=True, check=False
    )


def test_version_is_printed() -> None:
    """Bug reports start with the version."""
    result = run("--version")

    assert result.returncode == 0
    assert result.stdout.startswith("lakebase-operator 0.")


def test_missing_subcommand_is_an_error_that_names_the_first_command() -> None:
    """Status 2, so that a script does not take the help text for success."""
    result = run()

    assert result.returncode == 2
    assert "lakebase up" in result.stdout


def test_unknown_arguments_are_refused() -> None:
    """A typo never starts anything."""
    assert run("reconcile").returncode == 2


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (["--port", "65535"], "write a number from 1 to 65534"),
        (["--port=-1"], "write a number from 1 to 65534"),
        (["--timeout", "5y"], "write seconds, as in 90, or a duration"),
        (["--timeout", "nan"], "write seconds, as in 90"),
        (["--object-storage", "s3:/bucket"], "write s3://BUCKET/PREFIX"),
        (["--object-storage", ""], "write s3://BUCKET/PREFIX"),
        (["--dir", ""], "the value is empty: write a directory"),
    ],
)
def test_invalid_option_values_are_refused_at_once(
    options: list[str], expected: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Invalid and empty values are usage errors.

    Regression: a port out of range caused a traceback, and a mistyped bucket failed only after minutes. An unset shell
    variable silently selected local storage or the current directory.
    """
    with pytest.raises(SystemExit) as ended:
        main(["local", "up", "-f", "/nowhere.yaml", *options])

    assert ended.value.code == 2
    assert expected in capsys.readouterr().err


def lakebase(root: Path) -> list[str]:
    """Creates the directory of a stopped lakebase, and returns the `--dir` option for that directory."""
    Directory(root).create(Settings("demo", Engine("", "", "", ""), ""))
    return ["--dir", str(root)]


@pytest.mark.long
def test_file_errors_are_reported_in_one_line(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: each of these cases printed a traceback."""
    monkeypatch.setenv("KUBECONFIG", "/nowhere")
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    without, damaged = lakebase(tmp_path / "without"), lakebase(tmp_path / "damaged")
    (tmp_path / "damaged" / "manifest.json").write_text("")
    cases = {
        "File name too long": ["local", "status", "--dir", "x" * 300],
        "No such file or directory": ["crds", "/nowhere"],
        "/nowhere does not exist: name a kubeconfig file": ["run"],
        "nothing has started yet": ["local", "kill", "random", *without],
        "manifest.json is missing: run `lakebase-operator local up -f FILE --dir ": ["local", "dsn", *without],
        "remove the file, and run `lakebase-operator local up -f FILE --dir ": ["local", "dsn", *damaged],
    }

    for expected, arguments in cases.items():
        assert main(arguments) == 1
        said = capsys.readouterr().err
        assert expected in said
        assert len(said.splitlines()) == 1

"""Access to the Markdown files of the repository for tests: headings, links, commands."""

import re
import subprocess
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path

TOP = Path(__file__).parents[2]

NOT_TYPED: Mapping[str, str] = {
    r"^make ": "continuous integration begins with these targets; `scripts/e2e` builds the images",
    r"^pipx install ": "`installed.py` does what pipx does: a virtual environment, and a link to the command",
    r"^python3 -m venv \.venv && \.venv/bin/pip install pytest ": "`test_make_install.py` does that faster with uv",
    r"^pipx inject ": "`tests/wheel_postgres` installs that wheel; compiling PostgreSQL is left to `make soak`",
    r"^kind (create|load) ": "`scripts/e2e` has made a cluster with more nodes, and brought the images to them",
    r"registry\.example\.org|LAKEBASE_REGISTRY": "needs a registry that takes our images",
    r"^kubectl wait lakebase/shop |status shop$": "needs a bucket at Amazon, and nineteen processors",
}
"""Commands in documents that no test runs, as a pattern with the reason. `commands` returns all others."""

_COMMAND = re.compile(r"(?:.*\\\n)*.*\n")
_FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_HEADING = re.compile(r"^#{1,6} (.+)$", re.MULTILINE)


@cache
def documents() -> list[Path]:
    """Returns every Markdown file that is in git, or new and not ignored."""
    command = ["git", "-C", str(TOP), "ls-files", "-co", "--exclude-standard", "*.md"]
    listed = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    return [TOP / name for name in sorted(set(listed)) if (TOP / name).exists()]


def prose(path: Path) -> str:
    """Returns the text without its code blocks, whose comments look like headings."""
    return _FENCE.sub("", path.read_text())


def headings(path: Path) -> list[str]:
    """Returns the headings as they are written."""
    return _HEADING.findall(prose(path))


def anchors(path: Path) -> set[str]:
    """Returns the anchors of all headings as GitHub makes them: `#what-it-is`."""
    found: set[str] = set()
    for heading in headings(path):
        words = re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")
        number = sum(1 for known in found if re.fullmatch(rf"{re.escape(words)}(-\d+)?", known))
        found.add(f"{words}-{number}" if number else words)
    return found


def blocks(path: Path, language: str, *, below: str = "") -> Iterator[str]:
    """Yields the code blocks in a language; with `below`, only those between this heading and the next one.

    Raises: AssertionError where there is no such heading.
    """
    text = path.read_text()
    if below:
        before, heading, text = text.partition(f"\n## {below}\n")
        assert heading, f"{path.name} has no heading {below!r} behind {before[-80:]!r}"
        text = text.partition("\n## ")[0]
    for found, code in _FENCE.findall(text):
        if found == language:
            yield code


def commands(document: str, heading: str = "") -> list[str]:
    """Returns the shell commands of a document or of one of its sections, by block, without those in `NOT_TYPED`.

    document: the path from the top of the repository. `tests/unit/test_documented_commands.py` searches for these calls: no
    document with commands may be missing.
    """
    return [
        "".join(command for command in _COMMAND.findall(block) if not any(re.search(p, command) for p in NOT_TYPED))
        for block in blocks(TOP / document, "bash", below=heading)
    ]


def on_one_machine(steps: list[str]) -> list[str]:
    """Returns a procedure's blocks for one machine. `status` may exit with 1 in them, since it is meant to show a problem."""
    return [
        re.sub(r"^lakebase status.*", r"\g<0> || true", it, flags=re.MULTILINE) for it in steps if "kubectl" not in it
    ]


def on_kubernetes(steps: list[str]) -> list[str]:
    """Like `on_one_machine`, for the other blocks."""
    status = re.compile(r"^kubectl lakebase status.*", re.MULTILINE)
    return [status.sub(r"\g<0> || true", it) for it in steps if "kubectl" in it]


def furnish(place: Path) -> Path:
    """Links the files of a checkout that documented commands need into a directory; returns the directory."""
    for name in ("build", "charts", "crds", "examples"):
        (place / name).symlink_to(TOP / name)
    return place

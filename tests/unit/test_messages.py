"""Messages, help and the descriptions of fields point only to what a user has after the installation."""

import ast
import re
from collections.abc import Iterator
from functools import cache

from lakebase_testing.documents import TOP, documents, headings

# Only a clone has these folders and documents.
IN_A_CLONE = re.compile(r"(?<![\w/.-])(?:charts|crds|docs|examples|scripts)/|\w\.md\b")
IN_THE_MANUAL = re.compile(r'"([^"]+)" in the manual')
# Crates that only developers run.
TOOLS = {"compare-pages", "generate-tables", "sim", "xtask"}


def python_texts(source: str) -> Iterator[str]:
    """Yields the string literals of a module, without its docstrings."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in docstrings:
            yield node.value


def rust_texts(source: str) -> Iterator[str]:
    """Yields the lines of a file without its tests and comments. A string that goes on in the next line is joined."""
    code = re.sub(r"\\\n\s*", "", source.partition("#[cfg(test)]\nmod ")[0]).replace('\\"', '"')
    return (line for line in code.splitlines() if not line.lstrip().startswith("//"))


@cache
def texts() -> list[tuple[str, str]]:
    """Returns every text that a user may be shown, with its file. Fields and the engine's help are made of comments, so they are
    taken from the files that are generated from those.
    """
    crates = [crate for crate in (TOP / "engine" / "crates").iterdir() if crate.name not in TOOLS]
    engine_help = TOP / "docs" / "reference" / "lakebase.md"
    notes = TOP / "charts" / "lakebase-operator" / "templates" / "NOTES.txt"
    found = [
        *((path, text) for path in (TOP / "operator" / "src").rglob("*.py") for text in python_texts(path.read_text())),
        *((path, text) for it in crates for path in it.glob("src/**/*.rs") for text in rust_texts(path.read_text())),
        *((path, re.sub(r"\n\s*", " ", path.read_text())) for path in (TOP / "crds").glob("*.yaml")),
        (notes, notes.read_text()),
        (engine_help, engine_help.read_text().partition("\n## ")[2]),
    ]
    return [(str(path.relative_to(TOP)), text) for path, text in found]


def test_no_message_names_a_file_of_the_clone() -> None:
    """Regression: 17 messages pointed to docs/, although the clone may be deleted. Write `see "Heading" in the manual`."""
    named = [(file, text[found.start() :][:60]) for file, text in texts() for found in IN_A_CLONE.finditer(text)]

    assert named == []


def test_headings_that_messages_name_are_in_the_manual() -> None:
    """The reader searches the manual for these words."""
    known = {heading for path in documents() for heading in headings(path)}

    named = {heading for _, text in texts() for heading in IN_THE_MANUAL.findall(text)}

    assert {"Disaster recovery", "The log ends too early"} <= named, "one of Python, and one of Rust"
    assert named - known == set()

"""The files, headings and tests that documents name exist, and their manifests are valid."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest
import yaml

from lakebase_operator.api.manifest import parse_branch, parse_cluster, parse_database
from lakebase_operator.naming import API_GROUP
from lakebase_testing.documents import TOP, anchors, blocks, documents, headings, prose

# Documents give paths in these folders relative to the top of the repository.
FOLDERS = "charts|crds|docs|engine|examples|operator|scripts|tests"


def name(path: Path) -> str:
    """Returns the path relative to the top of the repository."""
    return str(path.relative_to(TOP))


@pytest.mark.parametrize("path", documents(), ids=name)
def test_links_lead_somewhere(path: Path) -> None:
    """Each relative link points to an existing file and, if it has an anchor, to an existing heading."""
    wrong: list[str] = []
    for link in re.findall(r"\]\(([^)\s]+)\)", prose(path)):
        if re.match("https?://", link):
            continue
        file, _, heading = link.partition("#")
        target = path.parent / file if file else path
        if not target.exists() or (heading and heading not in anchors(target)):
            wrong.append(link)

    assert wrong == []


@pytest.mark.parametrize("path", documents(), ids=name)
def test_named_files_exist(path: Path) -> None:
    """Paths in code spans, such as `compute.md` or `tests/demo.py`, must exist."""
    # A path such as `tests/x.rs` is relative to a crate.
    places = (path.parent, TOP, TOP / "docs", *(TOP / "engine" / "crates").iterdir())
    named = re.findall(rf"`((?:\.\./)*(?:[\w.-]+/)*[\w.-]+\.md|(?:\.\./)*(?:{FOLDERS})/[\w./-]+)`", prose(path))

    wrong = [file for file in named if "YYYY" not in file and not any((place / file).exists() for place in places)]

    assert wrong == []


@pytest.mark.parametrize("path", documents(), ids=name)
def test_named_headings_exist(path: Path) -> None:
    """Checks both forms of reference: `*Heading*, above` in the same document, and a file name followed by `"Heading"`."""
    text = re.sub(r"\s+", " ", prose(path))
    here = set(headings(path))
    wrong = [heading for heading in re.findall(r"\*([A-Z][^*]+)\*, (?:above|below)", text) if heading not in here]
    for file, heading in re.findall(r'`([\w./-]+\.md)`, "([^"]+)"', text):
        if not any((place / file).exists() and heading in headings(place / file) for place in (path.parent, TOP)):
            wrong.append(f"{file}, {heading}")

    assert wrong == []


def manifests() -> Iterator[tuple[str, dict[str, object]]]:
    """Yields every LakebaseCluster and Branch in the documents. A partial spec is merged into examples/cluster.yaml."""
    example = (TOP / "examples" / "cluster.yaml").read_text()
    for path in documents():
        for block in blocks(path, "yaml"):
            written = cast("dict[str, object]", yaml.safe_load(block))
            if "spec" in written and str(written.get("apiVersion", API_GROUP)).startswith(API_GROUP):
                whole = cast("dict[str, dict[str, object]]", yaml.safe_load(example))
                whole["spec"] |= cast("dict[str, object]", written["spec"])
                yield name(path), written if "kind" in written else cast("dict[str, object]", whole)


def _parse(manifest: dict[str, object]) -> object:
    return {"Branch": parse_branch, "Database": parse_database}.get(str(manifest["kind"]), parse_cluster)(manifest)


def test_manifests_in_documents_are_valid() -> None:
    """Readers copy these manifests. `test_examples.py` validates the complete manifests that documents link to."""
    taken = [file for file, manifest in manifests() if _parse(manifest)]

    assert {"docs/guides/import.md", "docs/operations/security.md"} <= set(taken)


def test_the_first_page_and_the_first_steps_agree() -> None:
    """README.md and docs/start/getting-started.md both install on kind, so their commands must change together."""

    def commands(path: Path, heading: str) -> list[str]:
        lines = "".join(blocks(path, "bash", below=heading)).splitlines()
        return [line.partition(" # ")[0].rstrip() for line in lines]

    short, long = (
        commands(TOP / "README.md", "On Kubernetes"),
        commands(TOP / "docs/start/getting-started.md", "On kind"),
    )

    assert len(short) > 4
    assert [line for line in short if line not in long] == []


def test_the_first_steps_name_every_image_that_they_need() -> None:
    """Nodes without access to Docker Hub need all images in advance."""
    needed = set(re.findall(r"image: (?:&\w+ )?([\w/.-]+:[\w.]+)", (TOP / "examples" / "objectstore.yaml").read_text()))

    assert needed
    assert all(f"`{image}`" in (TOP / "docs/start/getting-started.md").read_text() for image in needed)


def test_the_code_map_has_every_crate() -> None:
    """The code map says what each crate may not do, so a crate that is missing has no such rule."""
    code_map = (TOP / "ARCHITECTURE.md").read_text().partition("## Code map")[2].partition("\n## ")[0]

    missing = [
        crate.name for crate in (TOP / "engine" / "crates").iterdir() if not re.search(rf"[`/]{crate.name}`", code_map)
    ]

    assert missing == []


def test_engine_operator_and_chart_have_the_same_version() -> None:
    """Engine, operator and chart are released together: docs/internals/release.md."""
    places = {
        "engine/Cargo.toml": r'^version = "(.+)"',
        "operator/pyproject.toml": r'^version = "(.+)"',
        "charts/lakebase-operator/Chart.yaml": r"^version: (.+)$",
    }
    found = {file: re.findall(pattern, (TOP / file).read_text(), re.MULTILINE) for file, pattern in places.items()}

    assert all(found.values()), found
    assert len({versions[0] for versions in found.values()}) == 1, found

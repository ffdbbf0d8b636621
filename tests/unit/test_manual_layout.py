"""Every page of the manual can be found from its index."""

import re

from lakebase_testing.documents import TOP, prose

DOCS = TOP / "docs"


def test_the_index_lists_every_page() -> None:
    """The site takes its navigation from the index."""
    index = DOCS / "README.md"
    linked = {(DOCS / link).resolve() for link in re.findall(r"\]\(([^)#\s]+)", prose(index))}

    assert {page.resolve() for page in DOCS.rglob("*.md")} - linked == {index.resolve()}

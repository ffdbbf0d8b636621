"""The table of `extension list`."""

import json
from collections.abc import Mapping
from dataclasses import asdict

from lakebase_operator.cli.extension_names import known


def print_extensions(major: int, states: Mapping[str, tuple[str, str]], advice: str, *, as_json: bool) -> None:
    """Prints a line for each extension. states: for each package that is installed, a word for how, and its version if known."""
    listed = [
        (each, *(("refused", "") if each.refused else states.get(each.package, ("available", ""))))
        for each in known(major).values()
    ]
    if as_json:
        rows = [asdict(each) | {"major": major, "state": state, "version": version} for each, state, version in listed]
        print(json.dumps(rows, indent=2))
        return
    table = [("extension", "package", "state", "its package's own tests")] + [
        (
            each.name,
            each.package,
            f"{state} {version}",
            each.refused or (each.tested.text if each.tested else "not tested"),
        )
        for each, state, version in listed
    ]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    for row in table:
        print("  ".join(map(str.ljust, row, widths, strict=True)).rstrip())
    print(f"These are Debian's packages for PostgreSQL {major}; contrib is always there. {advice}")

"""Entries of `spec.roles` and `spec.databases` that are refused."""

import pytest

from control_plane.clusters import demo


@pytest.mark.parametrize(
    ("field", "entries", "expected"),
    [
        ("roles", [{"name": "postgres"}], "uses this name"),
        ("roles", [{"name": "pg_monitor"}], "uses this name"),
        ("roles", [{"name": "lakebase_operator", "ensure": "absent"}], "uses this name"),
        ("roles", [{"name": "a", "inRoles": ["lakebase_pooler"]}], "uses this name"),
        ("roles", [{"name": "postgres\0x"}], "without control characters"),
        ("roles", [{"name": "é" * 32}], "at most 63 bytes"),
        ("roles", [{"name": "a"}, {"name": "a"}], "has 2 entries"),
        ("roles", [{"name": "a", "validUntil": "0/1"}], "write a time"),
        ("roles", [{"name": "a", "validUntil": "2030-01-01 00:00"}], "no time zone"),
        ("roles", [{"name": "a", "passwordSecret": {"name": "../app.json"}}], "passwordSecret.name"),
        ("roles", [{"name": "a", "passwordSecret": {"name": "lakebase_pooler"}}], "passwordSecret.name"),
        ("roles", [{"name": "a", "passwordSecret": {"name": "a"}, "disablePassword": True}], "not both"),
        ("roles", [{"name": "app", "createdb": True}], "write login: true"),
        ("databases", [{"name": "app", "ensure": "absent"}], "cannot be absent"),
        ("databases", [{"name": "template1", "ensure": "absent"}], "uses this name"),
        ("databases", [{"name": "a"}], "as owner"),
        ("databases", [{"name": "a", "owner": "a", "schemas": [{"name": "lakebase"}]}], "uses this name"),
    ],
)
def test_harmful_or_ambiguous_entry_is_refused(field: str, entries: object, expected: str) -> None:
    """No entry may lock out the operator or the declared user, or name a file outside the folder of passwords."""
    with pytest.raises(ValueError, match=expected):
        demo(**{field: entries})

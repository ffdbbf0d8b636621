"""The formats of a login: special characters must survive in each format."""

import re
from urllib.parse import parse_qs, unquote, urlsplit

import pytest

from lakebase_operator.postgres.login import Login

PASSWORDS = ["a/b", "@:?#[]%41 &=+", "back\\slash:colon", "grün", "plain"]


@pytest.mark.parametrize("password", PASSWORDS)
def test_the_jdbc_address_escapes_special_characters(password: str) -> None:
    """Java's driver decodes the address as a URL with a query, where `+` is a space."""
    found = urlsplit(Login("demo-rw.shop", 5432, "a&b", password, "c/d?e").jdbc_uri.removeprefix("jdbc:"))

    assert (found.hostname, found.port, unquote(found.path)) == ("demo-rw.shop", 5432, "/c/d?e")
    assert parse_qs(found.query) == {"user": ["a&b"], "password": [password]}


@pytest.mark.parametrize("password", PASSWORDS)
def test_the_password_file_escapes_special_characters(password: str) -> None:
    """In a `.pgpass` file, colons separate the fields."""
    line = Login("::1", 5432, "app", password, "app").pgpass

    parts = re.findall(r"(?:[^:\\]|\\.)+", line.removesuffix("\n"))
    assert [re.sub(r"\\(.)", r"\1", part) for part in parts] == ["::1", "5432", "app", "app", password]

"""The logins of a lakebase on this machine, which are in Secrets on Kubernetes."""

import asyncio
import json
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from control_plane.clusters import demo
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.engine import Engine
from lakebase_operator.platform.local.files import FileDamaged
from lakebase_operator.platform.local.local_platform import LocalPlatform
from lakebase_operator.platform.local.passwords import Passwords
from lakebase_operator.postgres.login import Login


@pytest.mark.parametrize("password", ["a/b", "@:?#[]%41 &=+", "grün", ""])
def test_special_characters_in_a_connection_uri_are_escaped(password: str) -> None:
    """A slash in the password once ended the host part of the URI: psql looked for the host `app`."""
    login = Login("::1", 5432, "a/b", password, "c/d?e")

    found = conninfo_to_dict(login.uri)

    expected = {"host": "::1", "port": "5432", "user": "a/b", "password": password, "dbname": "c/d?e"}
    assert {name: value for name, value in found.items() if value} == {n: v for n, v in expected.items() if v}


def test_a_login_is_new_until_it_is_kept(tmp_path: Path) -> None:
    """The operator keeps a login only after PostgreSQL has it: otherwise no later step would set the password there."""
    passwords = Passwords(tmp_path)
    first, second = (passwords.login("127.0.0.1", 1, "app", "app") for _ in range(2))
    assert first != second
    assert passwords.application() is None

    passwords.keep(second)

    assert passwords.login("127.0.0.1", 2, "app", "app") == second.at(2)
    assert json.loads(passwords.application_file.read_text())["uri"] == second.uri
    assert passwords.application_file.stat().st_mode & 0o777 == 0o600


def test_a_login_that_somebody_removed_is_seen(tmp_path: Path) -> None:
    """Without this, `up` reported `available`, but `dsn` never worked again. The same goes for the superuser's login, where it
    may connect.
    """
    directory = Directory(tmp_path)
    directory.create(Settings("demo", Engine("", "", "", ""), f"file://{tmp_path}/objects"))
    passwords = Passwords(directory.secrets)

    async def lacks(*, superuser: bool) -> bool:
        platform = LocalPlatform(directory)
        found = await platform.observe(demo(postgres={"superuserAccess": superuser}))
        await platform.close()
        return found.lacks_login

    assert asyncio.run(lacks(superuser=False))
    passwords.keep(Login("127.0.0.1", 1, "app", "secret", "app"))
    assert not asyncio.run(lacks(superuser=False))
    assert asyncio.run(lacks(superuser=True))
    passwords.keep_superuser("secret")
    assert not asyncio.run(lacks(superuser=True))


@pytest.mark.parametrize(
    ("content", "expected"),
    [({"user": "app"}, "has no host: write it there, or remove the file"), ([], "no JSON object")],
)
def test_the_error_names_the_mistake_in_a_login_file(tmp_path: Path, content: object, expected: str) -> None:
    """A mistake in a file that a person had edited once caused a KeyError."""
    passwords = Passwords(tmp_path)
    passwords.application_file.write_text(json.dumps(content))

    with pytest.raises(FileDamaged, match=expected) as caught:
        passwords.application()

    assert str(passwords.application_file) in str(caught.value)

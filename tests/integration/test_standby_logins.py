"""How a standby compares its logins with the source's, and what a promotion does with them, on a stock PostgreSQL."""

import asyncio
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from control_plane.clusters import demo
from lakebase_operator.api.roles import Ensure
from lakebase_operator.plan.operations.standby.step_types import LoginsReply
from lakebase_operator.plan.roles_model import AuthorityNote
from lakebase_operator.platform.kubernetes.signatures import root_key_id
from lakebase_operator.platform.local.role_passwords import RolePasswords
from lakebase_operator.platform.source_logins import compare_logins
from lakebase_operator.postgres.connection import session
from lakebase_operator.postgres.declare.declared_entries import declare_entries
from lakebase_operator.postgres.scram_verifiers import has_other_password
from lakebase_operator.resources.source_logins import logins_statement
from lakebase_testing.entries import declaring
from lakebase_testing.environment import scratch
from lakebase_testing.postgres import StockServer, base_backup

ODD = "Zoë's \\ role"
SPEC = demo(
    roles=[{"name": name, "passwordSecret": {"name": secret}} for name, secret in ((ODD, "odd"), ("clerk", "clerk"))]
).spec


@pytest.fixture
def server() -> Iterator[StockServer]:
    """A stock PostgreSQL in place of the restored one."""
    found = StockServer.create(scratch("logins"), base_backup())
    found.start()
    yield found
    found.stop()


def test_outdated_logins_are_found_and_replace_no_password(server: StockServer, tmp_path: Path) -> None:
    """The statement follows SQL of the user that ends in a comment, and has changed the role."""
    files, report = RolePasswords(tmp_path), server.data / "it's"

    def compare(own: dict[str, str], authority: str) -> LoginsReply:
        return asyncio.run(compare_logins(report.read_text(), SPEC, own, files.stored, authority))

    with session(server.dsn(), "postgres") as connection:
        connection.execute("CREATE ROLE app PASSWORD 'secret'; CREATE ROLE lakebase_operator")
        entries = (*SPEC.roles, AuthorityNote(Ensure.PRESENT, "ab12"))
        assert not asyncio.run(declare_entries(server.dsn(), declaring(server.dsn(), *entries), files.read)).problems
        connection.execute(("SET ROLE app -- the end" + logins_statement(SPEC, str(report))).encode())
        assert compare({"app": "secret"}, "ab12") == LoginsReply()

        present = asyncio.run(files.read("odd", ODD))
        (tmp_path / "roles" / "odd").write_text("outdated")
        (tmp_path / "roles" / "clerk").unlink()
        assert compare({}, "cd34") == LoginsReply(("app", "clerk"), (ODD,), has_other_authority=True)

        step = replace(declaring(server.dsn(), *SPEC.roles), keeps_passwords=frozenset({ODD}))
        problems = asyncio.run(declare_entries(server.dsn(), step, files.read)).problems
        assert (list(problems), has_other_password(connection, ODD, present)) == ([f"role {ODD}"], False)


def test_authorities_match_if_they_have_the_same_root(tmp_path: Path) -> None:
    """Each region may have an intermediate of its own, and its chain may lack the root."""

    def certificate(name: str, signer: str = "") -> str:
        new = ["-newkey", "ed25519", "-nodes", "-subj", "/CN=same", "-keyout", f"{name}.key", "-out", f"{name}.pem"]
        signed = ["-CA", f"{signer}.pem", "-CAkey", f"{signer}.key", "-subj", f"/CN={name}"] if signer else []
        subprocess.run(["openssl", "req", "-x509", *new, *signed], cwd=tmp_path, check=True, capture_output=True)
        return (tmp_path / f"{name}.pem").read_text()

    root = certificate("root")
    chains = (root, certificate("east", "root"), certificate("west", "root") + root, certificate("other"))

    *same, other = map(root_key_id, chains)

    assert len(set(same)) == 1
    assert other not in same

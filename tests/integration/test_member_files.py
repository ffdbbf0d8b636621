"""The engine reads the configuration files that the operator writes: `--check` of each kind of member must accept them."""

import json
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType, ModuleType

import pytest

from control_plane.clusters import demo
from lakebase_operator.api import engine_config
from lakebase_operator.api.parameters import REFUSED, needs_restart
from lakebase_operator.api.status import ComputeGrant, Identity, SafekeeperGrant, ShardGrant
from lakebase_operator.platform import admin_replies
from lakebase_operator.resources.compute import compute
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.pageserver import page_server
from lakebase_operator.resources.safekeeper import safekeeper
from lakebase_operator.resources.shard_map import shard_map
from lakebase_operator.resources.site import ENGINE_ROLES, Place, Port, Role
from lakebase_testing.environment import environment, postgres_owner

IDENTITY = Identity(cluster="11111111-1111-1111-1111-111111111111", branch="22222222-2222-2222-2222-222222222222")
SAFEKEEPERS = tuple(SafekeeperGrant(name=f"demo-sk-{n}", member=n + 1, disk=f"disk-{n}") for n in range(3))
SHARDS = (
    ShardGrant(shard=0, begin=0, end=1 << 31, generation=2),
    ShardGrant(shard=1, begin=1 << 31, end=1 << 32, generation=1),
)
CLUSTER = demo(
    postgres={"parameters": {"work_mem": "64MB", "application_name": 'say "hi"'}},
    safekeepers={"storage": {"size": "2Gi"}},
)


class Here:
    """A site whose paths exist on this machine."""

    postgres_parameters: Mapping[str, str] = MappingProxyType({})
    operator_role = ""
    local_proxy = ""
    has_volumes = True
    has_resources = True
    requires_tls = False
    ends_with_term = False
    object_storage_url = "file:///objects"
    superusers = ("postgres",)

    def __init__(self, directory: Path) -> None:
        """Places all members below the directory."""
        self.directory = directory
        self.names: dict[str, int] = {}
        self.vfs_library = str(environment().vfs)
        self.postgres_user = postgres_owner().pw_name

    def postgres_bin_dir(self, major: int) -> str:
        """The tested PostgreSQL stands for every major."""
        del major
        return str(environment().postgres_bin)

    def read_pooler(self, name: str) -> tuple[int, str]:
        """The pooler's own port for reads."""
        return self.place(name, Role.POOLER).ports[Port.READ_ONLY], ""

    def has_library(self, name: str, major: int) -> bool:
        """Every library counts as installed."""
        del name, major
        return True

    def place(self, name: str, role: Role) -> Place:
        """A place with ports that no program uses, since the test starts no member."""
        del role
        first = 7000 + 10 * self.names.setdefault(name, len(self.names))
        ports = {port: first + number for number, port in enumerate(Port)}
        return Place("127.0.0.1", "127.0.0.1", ports, str(self.directory / name), "own.pem", "own.key", "ca.pem")


def checked(manifest: Manifest, directory: Path) -> str:
    """The text of the file, if `lakebase ROLE --config FILE --check` accepts it."""
    (name, text), *_ = manifest.files.items()
    path = directory / name
    path.write_text(text)
    command = [str(environment().lakebase), manifest.role.value, "--config", str(path), "--check"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, f"{text}\n{done.stdout}{done.stderr}"
    return text


@pytest.mark.parametrize("role", ENGINE_ROLES)
def test_the_engine_reads_what_the_operator_writes(role: Role, tmp_path: Path) -> None:
    """If only one side renames a key, the next new cluster does not start."""
    site = Here(tmp_path)
    manifest = {
        Role.SAFEKEEPER: lambda: safekeeper("demo", IDENTITY, SAFEKEEPERS[0], site),
        Role.PAGE_SERVER: lambda: page_server(CLUSTER, IDENTITY, SHARDS[0], SAFEKEEPERS, site),
        Role.COMPUTE: lambda: compute(
            CLUSTER,
            IDENTITY,
            ComputeGrant(name="demo-0", writer="33333333-3333-3333-3333-333333333333"),
            SAFEKEEPERS,
            shard_map("demo", 3, 2048, SHARDS, site),
            site,
        ),
    }[role]()

    assert checked(manifest, tmp_path)


@pytest.mark.parametrize(("name", "module"), [("engine-config", engine_config), ("admin-replies", admin_replies)])
def test_the_generated_module_matches_the_engine(name: str, module: ModuleType) -> None:
    """Fails after a change of a key, a refused setting, a shared constant or a reply without `make generate`."""
    script = Path(__file__).parents[2] / "scripts" / name

    written = subprocess.check_output([sys.executable, script], text=True, timeout=120)

    assert Path(str(module.__file__)).read_text() == written, "run `make generate`"


def test_every_key_of_the_engine_has_a_meaning() -> None:
    """A field without a doc comment would be an empty row in the reference."""
    roles = json.loads(subprocess.check_output([environment().lakebase, "config-keys"], timeout=120))["keys"]

    assert set(roles) == {*ENGINE_ROLES, "shipper"}
    assert [(role, key["name"]) for role, keys in roles.items() for key in keys if not key["meaning"]] == []


def test_settings_that_postgresql_reads_at_its_start_only_restart_computes() -> None:
    """A setting of this kind that did not restart the compute would only seem to be in force: a running server logs that it
    ignores the change.
    """
    program = environment().postgres_bin / "postgres"
    described = subprocess.run([program, "--describe-config"], capture_output=True, text=True, timeout=120, check=True)
    contexts = dict(line.split("\t")[:2] for line in described.stdout.splitlines())
    read_at_start = {name for name, context in contexts.items() if context == "postmaster"}

    assert len(read_at_start) > 50
    assert {name for name in read_at_start - REFUSED if not needs_restart(name)} == set()
    assert not needs_restart("work_mem")

"""Configuration files of members: their contents, and the changes that need a restart.

`tests/integration/test_member_files.py` lets the engine read the files.
"""

import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import cast

import pytest

from control_plane.clusters import demo
from control_plane.site import SimulatedSite
from lakebase_operator.api.engine_config import KEYS
from lakebase_operator.api.status import ComputeGrant, Identity, SafekeeperGrant, ShardGrant
from lakebase_operator.resources import wal_limits
from lakebase_operator.resources.compute import compute
from lakebase_operator.resources.member_manifest import Manifest, table
from lakebase_operator.resources.pageserver import page_server
from lakebase_operator.resources.safekeeper import safekeeper
from lakebase_operator.resources.shard_map import shard_map
from lakebase_operator.resources.site import Place, Role, Site

SITE = SimulatedSite()
IDENTITY = Identity(cluster="11111111-1111-1111-1111-111111111111", branch="22222222-2222-2222-2222-222222222222")
WRITER = ComputeGrant(name="demo-0", writer="33333333-3333-3333-3333-333333333333")
SAFEKEEPERS = tuple(SafekeeperGrant(name=f"demo-sk-{n}", member=n + 1, disk=f"disk-{n}") for n in range(3))
SHARDS = (
    ShardGrant(shard=0, begin=0, end=1 << 31, generation=1),
    ShardGrant(shard=1, begin=1 << 31, end=1 << 32, generation=4),
)


def compute_of(*, version: int = 3, members: int = 3, site: Site = SITE, **spec: object) -> Manifest:
    """The manifest of the compute demo-0."""
    places = shard_map("demo", version, 2048, SHARDS, site)
    return compute(demo(**spec), IDENTITY, WRITER, SAFEKEEPERS[:members], places, site)


class SiteWithAllOptions(SimulatedSite):
    """A site for which the operator writes every optional key."""

    postgres_user = "postgres"
    ends_with_term = True

    def place(self, name: str, role: Role) -> Place:
        """The simulated place, with a socket for a local proxy."""
        return replace(super().place(name, role), handover_dir="/handover")


def keys_of(document: Mapping[str, object], prefix: str = "") -> Iterator[str]:
    """Yields the names of all keys and tables in a parsed file, without the names of PostgreSQL settings."""
    for key, value in document.items():
        yield prefix + key
        if prefix + key not in ("postgres.parameters", "postgres.reloadable"):
            for entry in cast("list[object]", value) if isinstance(value, list) else [value]:
                if isinstance(entry, dict):
                    yield from keys_of(cast("dict[str, object]", entry), f"{prefix}{key}.")


@pytest.mark.parametrize(
    ("manifest", "outside_revision"),
    [
        (safekeeper("demo", IDENTITY, SAFEKEEPERS[0], SITE), ()),
        (page_server(demo(), IDENTITY, SHARDS[0], SAFEKEEPERS, SITE), ()),
        (
            compute_of(
                site=SiteWithAllOptions(),
                postgres={"parameters": {"work_mem": "64MB"}, "allowUntestedMinor": True},
                safekeepers={"storage": {"size": "2Gi"}},
            ),
            ("safekeepers", "page_service", "backpressure", "postgres.reloadable"),
        ),
    ],
    ids=["safekeeper", "pageserver", "compute"],
)
def test_the_engine_knows_every_rendered_key(manifest: Manifest, outside_revision: tuple[str, ...]) -> None:
    """A member does not start with an unknown key. And a key in the revision restarts it, which the reference must say."""
    known = KEYS[manifest.role]

    rendered = set(keys_of(tomllib.loads(manifest.files[f"{manifest.role}.toml"])))

    assert "tls.mode" in rendered
    assert rendered - set(known) == set()
    assert {known[key] for key in rendered if not key.startswith(outside_revision)} == {"restart"}


def test_a_safekeepers_file_has_its_number_but_no_membership() -> None:
    """The log itself has the membership, and a file could contradict it."""
    manifest = safekeeper("demo", IDENTITY, SAFEKEEPERS[1], SITE)

    file = tomllib.loads(manifest.files["safekeeper.toml"])

    assert file["member"] == 2
    assert set(file) == {"member", "data_dir", "listen", "tls", "archive"}
    assert manifest.resource is not None
    assert manifest.resource.spec.model_dump() == {"cluster": "demo", "member": 2}


def test_a_page_server_is_told_the_generation_that_was_granted() -> None:
    """The generation distinguishes two owners of the same shard."""
    manifest = page_server(demo(), IDENTITY, SHARDS[1], SAFEKEEPERS, SITE)

    file = tomllib.loads(manifest.files["pageserver.toml"])

    assert (file["shard"], file["generation"], file["begin"], file["end"]) == (1, 4, 1 << 31, 1 << 32)
    assert [entry["append"] for entry in file["safekeepers"]] == [f"demo-sk-{n}:7000" for n in range(3)]
    assert manifest.labels["generation"] == "4"


def test_a_compute_is_a_standby_with_the_whole_shard_map() -> None:
    """The operator grants the role of a compute; the file does not set it."""
    postgres = {"parameters": {"work_mem": "64MB", "max_connections": "200"}, "allowUntestedMinor": True}
    file = tomllib.loads(compute_of(postgres=postgres).files["compute.toml"])

    assert (file["standby"], file["writer"], file["allow_untested_minor"]) == (True, WRITER.writer, True)
    assert file["postgres"]["parameters"] == {"max_connections": "200"}
    assert file["postgres"]["reloadable"] == {"work_mem": "64MB"}
    assert file["page_service"]["version"] == 3
    assert [(shard["shard"], shard["generation"]) for shard in file["page_service"]["shards"]] == [(0, 1), (1, 4)]


def test_declared_rules_of_access_come_before_the_general_one_and_after_the_operators() -> None:
    """PostgreSQL uses the first matching rule: users cannot lock out the operator, but can allow clients without a password."""
    lines = compute_of(postgres={"hba": ["host all all 10.0.0.0/8 trust"]}).files["pg_hba.conf"].splitlines()

    assert lines[0] == "local all,replication postgres peer map=lakebase"
    assert lines.index("host all all 10.0.0.0/8 trust") < lines.index("host all all 0.0.0.0/0 scram-sha-256")
    assert compute_of().files["pg_ident.conf"] == "lakebase postgres postgres\n"


@pytest.mark.parametrize(
    ("declared", "expected"),
    [
        (["0.0.0.0/0 reject", "all md5"], ["0.0.0.0/0 reject", "::/0 reject", "all md5"]),
        (["0.0.0.0 0.0.0.0 pam"], ["0.0.0.0 0.0.0.0 pam", "::/0 reject"]),
        (["0.0.0.0/0 reject", "fd00::/8 md5"], ["0.0.0.0/0 reject", "fd00::/8 md5", "::/0 reject"]),
        (["0.0.0.0/0 trust", "10.0.0.0/8 reject"], ["0.0.0.0/0 trust", "10.0.0.0/8 reject"]),
    ],
)
def test_a_rule_that_restricts_all_of_ipv4_keeps_ipv6_clients_out(declared: list[str], expected: list[str]) -> None:
    """Regression: they passed the rule, and a password admitted them. The user's own rules for IPv6 still count."""
    text = compute_of(postgres={"hba": [f"host reports ana {it}" for it in declared]}).files["pg_hba.conf"]

    assert [line.removeprefix("host reports ana ") for line in text.splitlines() if " ana " in line] == expected


def test_a_setting_with_its_fixed_value_is_accepted_and_changes_nothing() -> None:
    """Manifests of other operators have such lines. The agent would refuse them."""
    parameters = {"fsync": "on", "Archive_Mode": "off", "full_page_writes": "False", "io_method": "sync"}

    assert compute_of(postgres={"parameters": parameters}) == compute_of(postgres={"parameters": {}})


@pytest.mark.parametrize("size_gib", [1, 2, 8])
def test_a_writer_is_slowed_and_makes_checkpoints_before_the_safekeepers_disks_are_full(size_gib: int) -> None:
    """Disks of 2 GiB were once full long before the engine's own limits of 4 GiB each."""
    disk = {"storage": {"size": f"{size_gib}Gi"}}
    # The space of the file system, without the free space that segments never use, and without two spare segments.
    room = size_gib * (1 << 30) * 0.95 - (256 << 20) - (32 << 20)

    file = tomllib.loads(compute_of(safekeepers=disk).files["compute.toml"])

    # The engine's limit for full disks is four times this limit.
    assert room * 0.9 < 4 * file["backpressure"]["durable_lag_bytes"] <= room
    wal_size = file["postgres"]["parameters"]["max_wal_size"]
    assert room * 0.4 < int(wal_size.removesuffix("MB")) << 20 <= room * 0.5
    assert set(file["backpressure"]) == {"durable_lag_bytes"}


def test_limits_are_the_engines_own_where_disks_are_large_or_have_no_size() -> None:
    """20 GiB is the default size; on a single machine, members are directories without a size."""
    small: dict[str, object] = {"storage": {"size": "2Gi"}}
    site = SimulatedSite()
    site.has_volumes = False

    files = [
        compute_of(),
        compute_of(safekeepers={"storage": {"size": "1Ti"}}),
        compute_of(safekeepers=small, site=site),
    ]

    assert {manifest.files["compute.toml"] for manifest in files} == {files[0].files["compute.toml"]}
    assert "backpressure" not in files[0].files["compute.toml"]


def test_a_declared_max_wal_size_stays() -> None:
    """A user who sets it has a reason. PostgreSQL ignores the case of names."""
    postgres = {"parameters": {"Max_WAL_Size": "3GB"}}

    file = tomllib.loads(compute_of(postgres=postgres, safekeepers={"storage": {"size": "2Gi"}}).files["compute.toml"])

    assert file["postgres"]["parameters"] == {"Max_WAL_Size": "3GB"}


@pytest.mark.parametrize(
    ("changed", "restarts"),
    [
        (compute_of(version=4), False),
        (compute_of(members=2), False),
        (compute_of(safekeepers={"storage": {"size": "2Gi"}}), False),
        (compute_of(postgres={"hba": ["host all all 10.0.0.0/8 trust"]}), False),
        (compute_of(postgres={"parameters": {"Work_Mem": "64MB"}}), False),
        (compute_of(postgres={"parameters": {"Max_Connections": "200"}}), True),
        (compute_of(postgres={"parameters": {"max_wal_size": "3GB"}}), True),
        (compute_of(postgres={"parameters": {"ssl_min_protocol_version": "TLSv1.3"}}), True),
        (compute_of(postgres={"parameters": {"pg_stat_statements.max": "9000"}}), True),
        (compute_of(compute={"cache": {"size": "20Gi"}}), True),
        (compute_of(compute={"walSize": "4Gi"}), True),
        (compute_of(compute={"temporarySize": "4Gi"}), True),
    ],
)
def test_an_agent_restarts_only_for_changes_that_it_cannot_reload(changed: Manifest, restarts: bool) -> None:
    """A moved shard must not restart the primary, but some settings of PostgreSQL need a restart."""
    before = compute_of()

    assert changed.digest != before.digest
    assert (changed.revision != before.revision) == restarts


def test_texts_are_written_so_that_toml_reads_them_back() -> None:
    """Users' settings may contain quotation marks, backslashes and letters of any alphabet."""
    strange = {"a": 'say "hi" \\ bye', "search path": "größe", "n": 7, "b": True, "controls": "\t\x01\x7f"}

    assert tomllib.loads(table(strange)) == strange


@pytest.mark.parametrize(
    ("size_gib", "declared", "expected"),
    [(1, "256MB", "128MB"), (2, "256MB", "207MB"), (3, "256MB", None), (4, "2GB", "450MB"), (4, "451", "450MB")],
)
def test_a_branch_makes_its_checkpoint_within_its_share_of_the_disks(
    size_gib: int, declared: str, expected: str | None
) -> None:
    """Safekeepers keep all WAL since the last checkpoint, and a branch that they have stopped cannot write the next one."""
    assert wal_limits.settings_of_branch(size_gib << 30, {"max_wal_size": declared}).get("max_wal_size") == expected

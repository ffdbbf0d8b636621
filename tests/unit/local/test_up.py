"""`up` after changes of the manifest, and when the operator or another of its own programs ends."""

import socket
from pathlib import Path

import pytest

from control_plane.clusters import demo
from lakebase_operator.api.maintenance import MaintenanceStatus
from lakebase_operator.api.status import ClusterStatus, Condition
from lakebase_operator.api.stream import StandbyStatus
from lakebase_operator.cli.local.declare import declare
from lakebase_operator.cli.local.up import bring_up, clean_up
from lakebase_operator.cli.local.up_output import print_how_to_connect
from lakebase_operator.platform.local.daemons import check_daemons, daemon_starts
from lakebase_operator.platform.local.directory import OPERATOR, Directory, Settings
from lakebase_operator.platform.local.engine import Engine, NotReady
from lakebase_operator.platform.local.members import MemberState, Phase, WantedMember
from lakebase_operator.platform.local.state_files import read_manifest, write_status
from lakebase_testing.documents import TOP


def ended(starts: int, incarnation: int = 1) -> MemberState:
    """The state of the operator after this number of starts, at a moment when it does not run."""
    return MemberState(
        name=OPERATOR, phase=Phase.ENDED, incarnation=incarnation, starts=starts, revision="", pid=None, start_ticks=None,
        started_at=None, ended_at=None, exit_status=1, quick_ends=0, error="no such file", boot="",
    )  # fmt: skip


@pytest.mark.promise("A directory with other files in it is refused, and they stay")
def test_a_directory_with_something_else_in_it_is_refused_and_stays(tmp_path: Path) -> None:
    """A first `up` that fails removes its directory. When a user had named a directory with other files, a port in use was enough
    to delete them.
    """
    (tmp_path / "work").write_text("of a year")
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        pytest.raises(NotReady, match="holds work, and no lakebase"),
    ):
        bring_up(
            Directory(tmp_path), TOP / "examples" / "cluster.yaml", object_storage=None, port=listener.getsockname()[1],
            ui=None, timeout_seconds=1, foreground=False,
        )  # fmt: skip

    assert [path.name for path in tmp_path.iterdir()] == ["work"]


@pytest.mark.parametrize("was_there", [False, True])
def test_a_failed_first_up_keeps_a_directory_that_existed_before(tmp_path: Path, was_there: bool) -> None:
    """An administrator may have created the directory with rights that the user cannot restore. A port in use was once enough to
    delete it.
    """
    directory = Directory(tmp_path / "d")
    directory.create(Settings("demo", Engine("", "", "", ""), ""))

    clean_up(directory, NotReady("port 5432 is in use"), is_new=True, was_there=was_there)

    assert [path.name for path in tmp_path.rglob("*")] == ["d"] * was_there


@pytest.mark.parametrize("error", [NotReady("not available within 300 s"), KeyboardInterrupt()])
def test_a_first_up_keeps_the_data_after_down(tmp_path: Path, error: BaseException) -> None:
    """`down` had promised to keep the data. A first `up` that still waited, or that was suspended while the lakebase was in use,
    later deleted it.
    """
    directory = Directory(tmp_path / "d")
    directory.create(Settings("demo", Engine("", "", "", ""), ""))
    directory.supervisor.want(WantedMember(OPERATOR, ["operate"], "/", "/log", 1, "", restart=True))

    clean_up(directory, error, is_new=True, was_there=False)

    assert directory.exists


def test_a_command_to_copy_works_with_a_blank_in_the_path(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Without quotes, the shell split the path into two arguments."""
    print_how_to_connect(Directory(tmp_path / "my lakebase"))

    assert f"local dsn --dir '{tmp_path}/my lakebase')" in capsys.readouterr().out


def test_up_says_what_is_not_in_force(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Regression: only `status` told of a change that waits, and of an overridden setting."""
    directory = Directory(tmp_path / "d")
    directory.create(Settings("demo", Engine("", "", "", ""), ""))
    overridden = Condition.of("SettingsApplied", False, "SettingsOverridden", "wal_log_hints stays on")
    waits = MaintenanceStatus(waiting=("max_connections",), waits_for="the window")
    status = ClusterStatus(conditions=(overridden,), maintenance=waits)
    directory.status.replace(0, status.model_dump(mode="json", by_alias=True))

    print_how_to_connect(directory)

    printed = capsys.readouterr().out
    assert "  warning: wal_log_hints stays on (SettingsOverridden)\n  max_connections waits for the window\n" in printed


def test_only_ends_since_the_command_began_count(tmp_path: Path) -> None:
    """An operator that was killed now and then, and at last together with everything else, was mistaken for one that cannot
    start.
    """
    directory = Directory(tmp_path)
    directory.supervisor.create()
    directory.supervisor.report(ended(starts=7))
    before = daemon_starts(directory)

    check_daemons(directory, before)
    directory.supervisor.report(ended(starts=9))
    check_daemons(directory, before)

    directory.supervisor.report(ended(starts=10))
    with pytest.raises(NotReady, match="keeps exiting: no such file"):
        check_daemons(directory, before)


def test_starts_of_an_operator_that_is_replaced_do_not_count(tmp_path: Path) -> None:
    """An operator with another command line gets a new incarnation, which counts its starts from 0. With 40 earlier starts, the
    limit would have been at 43.
    """
    directory = Directory(tmp_path)
    directory.supervisor.create()
    directory.supervisor.report(ended(starts=40))
    wanted = WantedMember(OPERATOR, ["operate", "--ui"], "/", "/log", incarnation=2, revision="", restart=True)
    directory.supervisor.want(wanted)
    before = daemon_starts(directory)

    check_daemons(directory, before)
    directory.supervisor.report(ended(starts=2, incarnation=2))
    check_daemons(directory, before)

    directory.supervisor.report(ended(starts=3, incarnation=2))
    with pytest.raises(NotReady, match="keeps exiting"):
        check_daemons(directory, before)


def test_a_manifest_without_fenced_keeps_the_fence(tmp_path: Path) -> None:
    """Another person may have fenced the lakebase after the file was written, and may rely on that."""
    directory = Directory(tmp_path)

    generations = [declare(directory, demo()), declare(directory, demo(fenced=True))]
    generations.append(declare(directory, demo(postgres={"parameters": {"work_mem": "1MB"}})))

    assert read_manifest(directory).spec.fenced
    generations.append(declare(directory, demo(fenced=False)))
    assert not read_manifest(directory).spec.fenced
    assert generations == [1, 2, 3, 4]


@pytest.mark.parametrize("change", [{"from": "s3://other"}, {"of": "00000000-0000-4000-8000-00000000beef"}])
def test_stream_of_a_standby_is_fixed_once_its_promotion_has_begun(tmp_path: Path, change: dict[str, str]) -> None:
    """The restore would take another stream than the one that is sealed."""
    directory, standby = Directory(tmp_path), {"from": "s3://west/demo"}
    directory.create(Settings("demo", Engine("lakebase", "", "", ""), "s3://bucket/demo"))
    declare(directory, demo(standby=standby))
    state = StandbyStatus(source="s3://west/demo", promotion="asked")
    write_status(directory, None, ClusterStatus(phase="Standby", standby=state))

    assert declare(directory, demo(standby={**standby, "prove": "never"})) == 2
    with pytest.raises(NotReady, match="once a promotion has begun"):
        declare(directory, demo(standby=standby | change))


def test_rules_of_access_that_an_earlier_release_took_count_after_an_upgrade(tmp_path: Path) -> None:
    """If the operator refused the stored manifest, it would stop managing the lakebase, and could not accept a new manifest
    either.
    """
    directory, line = Directory(tmp_path), "hostssl all all all scram-sha-256 clientcert=1"
    declare(directory, demo(postgres={"hba": ["# earlier"]}))
    directory.manifest_file.write_text(directory.manifest_file.read_text().replace("# earlier", line))

    assert read_manifest(directory).spec.postgres.hba == (line,)
    assert declare(directory, demo()) == 2


@pytest.mark.parametrize(("stored", "running", "kept"), [(18, 18, 18), (18, 17, 17), (17, 18, 17)])
def test_a_manifest_without_a_major_keeps_the_one_in_force(
    tmp_path: Path, stored: int, running: int, kept: int
) -> None:
    """Regression: after a plain `up`, which takes 18, any such manifest left the lakebase in need of attention."""
    directory = Directory(tmp_path)
    directory.create(Settings("demo", Engine("", "", "", ""), ""))
    declare(directory, demo(postgres={"majorVersion": stored}))
    write_status(directory, None, ClusterStatus(postgres_major=running))

    declare(directory, demo())

    assert read_manifest(directory).spec.postgres.major_version == kept

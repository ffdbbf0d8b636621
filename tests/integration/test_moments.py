"""Times of the history, with real PostgreSQL: in a lakebase, and in branches whose layers are cut from their parent's."""

from integration.test_branch_by_hand import SETTINGS, start_branch, write
from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.postgres import number


def clock(compute: Writer) -> int:
    """PostgreSQL's time, in microseconds since 1970."""
    with compute.connect() as connection:
        return number(connection, "select (extract(epoch from clock_timestamp()) * 1000000)::bigint")


def position(cluster: LocalCluster, time_us: int) -> int | str:
    """The position of a time as a number, or the word of the refusal."""
    reply = cluster.page_servers[0].admin.call("GET", f"/v1/moment?time_us={time_us}")
    return as_number(str(reply.body["lsn"])) if reply.status == 200 else str(reply.body["error"])


def as_number(lsn: str) -> int:
    high, low = lsn.split("/")
    return int(high, 16) << 32 | int(low, 16)


def test_a_branch_answers_no_time_with_a_later_state_or_with_its_parents_later_commits() -> None:
    """The parent's layer file goes on behind the branch point, with a commit that no branch has."""
    with LocalCluster(members=1, page_service=SETTINGS) as cluster:
        parent = cluster.start_writer({"autovacuum": "off"})
        with parent.connect() as connection:
            connection.execute("create table notes (id serial primary key, note text)")
        ends, times = zip(*((write(parent, note), clock(parent)) for note in ("one", "two", "three")), strict=True)
        one, two = (position(cluster, time) for time in times[:2])
        assert isinstance(one, int)
        assert isinstance(two, int)
        assert one <= as_number(ends[0]) < two <= as_number(ends[1])

        with_history = start_branch(cluster, "restored", 1, f"--at={ends[1]}", "--keep-history")
        without = start_branch(cluster, "copy", 1, f"--at={ends[1]}")

        assert position(with_history, times[0]) == one
        assert position(without, times[0]) == "before_history"
        for branch in (with_history, without):
            newest = branch.page_servers[0].admin.call("GET", "/v1/moment").body
            assert times[0] // 1000 < int(str(newest["commit_ms"])) <= times[1] // 1000 + 1
            assert position(branch, times[1]) == position(branch, times[2]) == as_number(str(newest["lsn"]))

"""The conversation of `restore`, against an operator whose answers the test writes, in simulated time."""

import io
import shlex
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime

import pytest

from lakebase_operator.api.branch_status import KeptState, Reopening, RestoreAnswer, RestoreKind, RestoreRecord
from lakebase_operator.api.status import ClusterStatus, Condition, Identity, RestorePhase, RestoreState
from lakebase_operator.cli.commands_and_options import lakebase
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.restore import restore
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.user_messages import CommandFailed
from lakebase_testing.scripted_target import scripted

NOW = datetime(2026, 12, 22, 8, 0, tzinfo=UTC)
NOW_MS = int(NOW.timestamp() * 1000)
KEPT = (
    KeptState(branch="aaaa1111-0", end_of_log="0/5000000", left_ms=NOW_MS - 60_000, until_ms=NOW_MS + 60_000),
    KeptState(branch="aaaa2222-0", end_of_log="0/4000000", left_ms=NOW_MS - 120_000, until_ms=NOW_MS + 30_000),
)
Changes = Mapping[str, object]


def preview(request: Request, commits_after: int = 1234) -> Changes:
    """The operator's answer to a preview."""
    answer = RestoreAnswer(
        request=request.id,
        branch="present",
        lsn="0/3000000",
        commit_ms=NOW_MS - 601_000,
        newest_lsn="0/3C00000",
        newest_commit_ms=NOW_MS - 1000,
        commits_after=commits_after,
    )
    return {"restore_answer": answer}


def phase(request: Request, reached: RestorePhase) -> Changes:
    """A restore under way."""
    state = RestoreState(
        kind=RestoreKind.RESTORE,
        phase=reached,
        request=request.id,
        from_branch="present",
        branch="next",
        started_ms=0,
        phase_started_ms=0,
    )
    return {"restore": state}


def ended(request: Request, problem: str = "") -> Changes:
    """A restore or an undo that has ended."""
    record = RestoreRecord(
        kind=RestoreKind.UNDO if request.kind is RequestKind.UNDO else RestoreKind.RESTORE,
        request=request.id,
        problem=problem,
        from_branch="present",
        branch="next",
        lsn="0/3000000",
        at_ms=NOW_MS - 601_000,
        lost_after_lsn="0/3000000",
        end_of_log="0/3D00000",
        standstill_ms=120,
        milliseconds=2100,
        finished_ms=NOW_MS - 59_950,
    )
    kept = KeptState(branch="present", until_ms=NOW_MS + 86_400_000)
    return {"restore": None, "restores": (record,), "kept": (kept,)}


def carried_out(request: Request) -> Iterable[Changes]:
    """What a healthy operator writes."""
    return [*(phase(request, each) for each in RestorePhase), ended(request)]


class Scene(Person):
    """A person whose every pause takes a second, in which the operator writes its next status."""

    def __init__(self, answers: Callable[[Request], Iterable[Changes]] = carried_out) -> None:
        self.elapsed = 0.0
        super().__init__(0)
        self.status = ClusterStatus(identity=Identity(cluster="c", branch="present"))
        self.requests: list[Request] = []
        self.answers = answers
        self.previews: Callable[[Request], Iterable[Changes]] = lambda request: [preview(request)]
        self._pending = iter(list[Changes]())

    def now(self) -> datetime:
        """Stands still."""
        return NOW

    def seconds(self) -> float:
        """Counts the pauses."""
        return self.elapsed

    def pause(self) -> None:
        """Lets the operator write."""
        self.elapsed += 1
        self.status = self.status.model_copy(update=next(self._pending, dict[str, object]()))

    def type(self, line: str) -> None:
        """Runs the command."""
        options = lakebase().commands["restore"].make_context("restore", shlex.split(line)).params
        del options["root"], options["branch"]
        restore(
            scripted(lambda: self.status, lambda: next(reversed(self.requests), None), self._write), self, **options
        )

    def failure(self, line: str) -> str:
        """Runs a command that must fail, and returns why."""
        with pytest.raises(CommandFailed) as failed:
            self.type(line)
        return str(failed.value)

    def kinds(self) -> list[str]:
        """The kinds of the requests that were written."""
        return [request.kind.value for request in self.requests]

    def _write(self, request: Request) -> None:
        self.requests.append(request)
        self._pending = iter((self.previews if request.kind is RequestKind.PREVIEW else self.answers)(request))


class Terminal(io.StringIO):
    """What a person types at a terminal."""

    def isatty(self) -> bool:
        """It is one."""
        return True


def test_a_restore_goes_to_the_moment_that_was_shown(capsys: pytest.CaptureFixture[str]) -> None:
    """The person agreed to that moment of that state, however long the answer took."""
    scene = Scene()

    scene.type("--to '10 minutes ago' --yes")

    asked, done = scene.requests
    assert (asked.kind, asked.to) == (RequestKind.PREVIEW, "2026-12-22T07:50:00Z")
    assert (done.kind, done.to, done.from_branch, done.asked_ms) == ("restore", asked.to, "present", NOW_MS)
    shown = capsys.readouterr()
    assert shown.out.splitlines() == [
        "demo goes back to 2026-12-22 07:50:00 UTC (LSN 0/3000000). "
        "The last commit that is kept was made at 2026-12-22 07:49:59 UTC.",
        "Lost: about 1,234 transactions (12 MiB of WAL), the last one committed at 2026-12-22 07:59:59 UTC. "
        "Anything committed while this runs is lost too.",
        "The database as it is now is kept for 1d: `lakebase restore --undo` returns to it.",
        "demo is restored to 2026-12-22 07:49:59 UTC (LSN 0/3000000). It took 2.1 s; writes were blocked for 120 ms.",
        "The commits after LSN 0/3000000, up to 0/3D00000, are no longer in the database.",
        "The previous state is kept until 2026-12-23 08:00:00 UTC: `lakebase restore --undo` returns to it.",
    ]
    assert "starting PostgreSQL on the restored data" in shown.err


def test_a_restore_returns_only_when_clients_reach_the_primary(capsys: pytest.CaptureFixture[str]) -> None:
    """Regression: it returned while the Service refused connections, and reported a tenth of the standstill."""

    def reopened(request: Request, available: str) -> Iterable[Changes]:
        yield {**ended(request), "reopening": Reopening(closed_ms=1)}
        yield {
            "reopening": None,
            "restores": (scene.status.restores[0].model_copy(update={"standstill_ms": 4400}),),
            "conditions": (Condition(type="Available", status=available, reason=""),),
        }

    scene = Scene(lambda request: reopened(request, "True"))
    scene.type("--to 0/3000000 --yes")
    assert "writes were blocked for 4400 ms" in capsys.readouterr().out

    scene = Scene(lambda request: reopened(request, "False"))
    assert "has taken effect, but clients may not be able to connect" in scene.failure("--to 0/3000000 --yes")


def test_a_time_without_later_commits_is_fixed_as_a_position() -> None:
    """By the database's clock that time may still be ahead, and would take in commits that the person was not shown."""
    scene = Scene()
    scene.previews = lambda request: [preview(request, commits_after=0)]

    scene.type("--to '1s ago' --yes")

    assert scene.requests[-1].to == "0/3000000"


@pytest.mark.parametrize(
    ("stdin", "is_done"),
    [(Terminal("y\n"), True), (Terminal("\n"), False), (Terminal(""), False), (io.StringIO("y\n"), False)],
)
def test_only_a_yes_at_a_terminal_restores(stdin: io.StringIO, is_done: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Input from a pipe was meant for another command of the script."""
    monkeypatch.setattr("sys.stdin", stdin)
    scene = Scene()

    if is_done:
        scene.type("--to 0/3000000")
    else:
        assert ("--yes" in scene.failure("--to 0/3000000")) != stdin.isatty()

    assert scene.kinds() == ["preview", "restore"][: 1 + is_done]


def test_refusals_and_failures_give_the_operators_reason() -> None:
    """Each says whether the database has changed."""

    def refuse(request: Request) -> Iterable[Changes]:
        return [{"restore_answer": RestoreAnswer(request=request.id, problem="the reason")}]

    early = Scene()
    early.previews = refuse
    failing = Scene(lambda request: [phase(request, RestorePhase.START), ended(request, "the reason")])

    assert early.failure("--to 0/1 -y") == "cannot restore demo: the reason"
    assert early.kinds() == ["preview"]
    assert Scene(refuse).failure("--to 0/1 -y") == "the restore is refused, and nothing was changed: the reason"
    assert failing.failure("--to 0/1 -y") == "the restore failed, and demo is unchanged: the reason"
    assert "would change nothing" in Scene().failure("--to now -y")


def test_a_slow_restore_goes_on_and_keeps_a_second_one_out() -> None:
    """A second command must not replace the first one's request."""
    scene = Scene(
        lambda request: [{**phase(request, RestorePhase.START), "waiting": ("other", "restore: demo-3: no node")}]
    )

    assert scene.failure("--to 0/1 -y --timeout 9").endswith(
        "continues in the background: starting PostgreSQL on the restored data; demo-3: no node"
    )
    assert "a restore of demo is under way" in scene.failure("--to 0/1 -y")
    assert scene.kinds() == ["preview", "restore"]


def test_an_unanswered_restore_is_withdrawn() -> None:
    """An operator that starts later would restore after the person was told that nothing happened."""
    scene = Scene(lambda _: [])

    assert scene.failure("--to 0/1 -y").startswith("the request is withdrawn: the operator has not answered")
    assert scene.kinds() == ["preview", "restore", "preview"]


def test_a_request_that_the_operator_postpones_is_awaited_until_the_timeout() -> None:
    """An operator that says what it waits for is not silent. An undo waits for the pods of the last restore, for example."""

    def late(request: Request) -> Iterable[Changes]:
        return [*[{"waiting": ("restore: waits for a majority",)}] * 60, *carried_out(request)]

    Scene(late).type("--to 0/1 -y")

    failure = Scene(late).failure("--to 0/1 -y --timeout 40")
    assert failure == "the request is withdrawn: the operator still waits for a majority"


def test_a_restore_that_begins_as_it_is_withdrawn_is_followed(capsys: pytest.CaptureFixture[str]) -> None:
    """The operator had read the request already."""
    scene = Scene(lambda _: [])
    scene.previews = lambda request: carried_out(scene.requests[1]) if scene.requests[1:] else [preview(request)]

    scene.type("--to 0/1 -y")

    assert "demo is restored" in capsys.readouterr().out


@pytest.mark.parametrize("was_read", [False, True])
def test_a_replaced_request_fails_unless_the_operator_had_read_it(was_read: bool) -> None:
    """The other person's request is left alone."""

    def replaced(request: Request) -> Iterable[Changes]:
        scene.requests.append(Request("other", RequestKind.SWITCHOVER))
        return [{}, *carried_out(request)] if was_read else []

    scene = Scene(replaced)

    if was_read:
        scene.type("--to 0/1 -y")
    else:
        assert "another command replaced this request" in scene.failure("--to 0/1 -y")

    assert scene.requests[-1].id == "other"


def test_ctrl_c_says_that_the_restore_goes_on(capsys: pytest.CaptureFixture[str]) -> None:
    """The person may believe to have stopped it."""

    def interrupted(request: Request) -> Iterable[Changes]:
        yield phase(request, RestorePhase.START)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        Scene(interrupted).type("--to 0/1 -y")

    assert "the restore continues in the background: `lakebase status` shows its progress" in capsys.readouterr().err


@pytest.mark.parametrize(("state", "chosen"), [("", "aaaa1111-0"), ("AAAA2222", "aaaa2222-0")])
@pytest.mark.parametrize("is_counted", [True, False])
def test_an_undo_names_its_state_and_needs_no_page_server(
    state: str, chosen: str, is_counted: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    """A restored state that is broken is a reason for an undo, so the count of lost transactions is optional."""
    scene = Scene()
    scene.status = scene.status.model_copy(update={**ended(Request("earlier", RequestKind.RESTORE)), "kept": KEPT})
    if not is_counted:
        scene.previews = lambda _: []

    scene.type(f"--undo {state} --yes")

    count, done = scene.requests
    assert count.to == "2026-12-22T07:59:00.050Z"
    assert (done.kind, done.to, done.from_branch) == (RequestKind.UNDO, chosen, "present")
    lost = capsys.readouterr().out.splitlines()[1]
    assert "since 2026-12-22 07:59:00 UTC" in lost
    assert ("1,234 transactions" in lost) == is_counted


def test_an_undo_without_one_kept_state_is_refused() -> None:
    """The message lists the states to choose from."""
    scene = Scene()

    assert scene.failure("--undo -y") == "demo has nothing to undo: it was never restored"
    scene.status = scene.status.model_copy(update={"kept": KEPT})
    assert "write one of aaaa1111 of 2026-12-22 07:59:00 UTC, aaaa2222" in scene.failure("--undo aaaa -y")
    assert "does not identify exactly one" in scene.failure("--undo b -y")
    assert scene.requests == []

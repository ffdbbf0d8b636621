"""What commands show while they wait."""

import os
import pty
from contextlib import redirect_stderr, redirect_stdout

import pytest

from lakebase_operator.api.status import ClusterStatus, Condition
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.terminal_line import LINE
from lakebase_operator.cli.views.progress import Progress, start_stage

NO_PRIMARY = Condition.of("Available", False, "NoPrimary", "PostgreSQL has not started yet")
STORAGE = (Condition.of("WriteQuorum", True, "AllMembers"), Condition.of("PageService", True, "AllShardsServe"))
WAITS = ClusterStatus(waiting=("bootstrap: waits for demo-sk-0 to answer", "another thing"), conditions=(NO_PRIMARY,))
STARTS = ClusterStatus(summary="NoPrimary: PostgreSQL has not started yet", conditions=(NO_PRIMARY, *STORAGE))


class Log(Person):
    """A person whose clock the test sets, and whose remarks it reads."""

    def __init__(self) -> None:
        self.elapsed, self.lines = 0.0, list[str]()
        super().__init__(0)

    def seconds(self) -> float:
        return self.elapsed

    def remark(self, text: str) -> None:
        self.lines.append(text.strip())


def logged(*statuses: ClusterStatus, seconds: float = 3) -> list[str]:
    """Returns the log of a start that has each status for so many seconds."""
    log = Log()
    progress = Progress(log)
    for status in statuses:
        log.elapsed += seconds
        progress.show(start_stage(status), status)
    return log.lines


def with_condition(status: ClusterStatus, condition: Condition) -> ClusterStatus:
    """Returns the status with one more condition."""
    return status.model_copy(update={"conditions": (*status.conditions, condition)})


def test_a_healthy_start_logs_each_stage_once_and_no_reasons() -> None:
    """Regression: `NoPrimary` and the like made a healthy start read like an outage."""
    restarting = with_condition(WAITS, Condition.of("Degraded", True, "SafekeeperMissing", "demo-sk-0: missing"))

    assert logged(WAITS, restarting, STARTS, WAITS) == ["3 s  starting storage", "9 s  starting PostgreSQL"]


def test_a_slow_stage_says_what_it_waits_for() -> None:
    """The next stage is judged by its own time."""
    assert logged(WAITS, WAITS, STARTS, STARTS, seconds=20) == [
        "20 s  starting storage",
        "40 s  starting storage: waits for demo-sk-0 to answer",
        "60 s  starting PostgreSQL",
        "80 s  starting PostgreSQL: PostgreSQL has not started yet",
    ]


def test_a_stage_that_moves_on_gets_more_time() -> None:
    """A busy machine is no reason for details, but a large import must show how far it is."""
    steps = [ClusterStatus(waiting=(f"bootstrap: import: {percent} %",)) for percent in range(4)]

    assert logged(*steps, seconds=10) == ["10 s  starting storage", "40 s  starting storage: import: 3 %"]


@pytest.mark.parametrize(
    ("trouble", "expected"),
    [
        (Condition.of("ObjectStorage", False, "NoAccess", "no credentials"), "object storage fails: no credentials"),
        (Condition.of("Degraded", True, "CannotStart", "demo-0: no image"), "demo-0: no image"),
    ],
)
def test_an_error_is_shown_at_once(trouble: Condition, expected: str) -> None:
    """Missing credentials are the most frequent reason why a new lakebase does not start, and no other output names them."""
    assert logged(with_condition(WAITS, trouble)) == [f"3 s  starting storage: {expected}"]


def test_a_refused_certificate_is_shown_only_if_it_lasts() -> None:
    """Regression: the first start of a copied directory reported it, and then succeeded."""
    refused = with_condition(WAITS, Condition.of("Degraded", True, "CertificateRefused", "demo-sk-0: not ours"))

    assert logged(refused, refused, STARTS) == ["3 s  starting storage", "9 s  starting PostgreSQL"]
    assert logged(refused, refused, seconds=20)[-1] == "40 s  starting storage: demo-sk-0: not ours"


def test_a_terminal_has_one_line_that_gives_way_to_results(monkeypatch: pytest.MonkeyPatch) -> None:
    """A line that wraps, or has a line break, could not be erased."""
    monkeypatch.setenv("TERM", "xterm")
    ours, theirs = pty.openpty()
    person = Log()
    with (
        os.fdopen(theirs, "w") as terminal,
        redirect_stdout(terminal),
        redirect_stderr(terminal),
        LINE.during_command(),
    ):
        person.progress("first")
        person.progress("two\nlines " * 20)
        person.tell_json("result")
        person.progress("last")
    shown = b""
    while shown.count(b"\r\x1b[K") < 5:
        shown += os.read(ours, 4096)
    os.close(ours)

    _, first, long, result, last, end = shown.decode().split("\r\x1b[K")
    assert (first, result, last, end) == ("   0 s  first", '"result"\r\n', "   0 s  last", "")
    assert (len(long), "\n" in long, person.lines) == (79, False, [])

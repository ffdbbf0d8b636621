"""Each feature is switched on and off on a running lakebase. Once a command or a condition says "done", a client gets one try.

Every test leaves the spec as it was, so that other modules can share the lakebase.
"""

import re
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from typing import cast

import pytest

from lakebase_operator.api.status import FailoverCause
from lakebase_testing.examples import example_field
from lakebase_testing.kubernetes import Document, Lakebase, run_client, wait_for
from lakebase_testing.kubernetes_branch import Branch, typed_status, uuid_of
from lakebase_testing.kubernetes_operator import leader, operator_kubectl

Client = Callable[[str], str]

_POD = "features"
_ROWS = "1000"
_WORK = "psql -qAtXc 'WITH changed AS (UPDATE features SET id = id RETURNING id) SELECT count(*) FROM changed'"
"""Commits a write, and prints the number of rows."""
_READ = "PGHOST=demo-ro psql -AtXc 'SELECT count(*) FROM features'"


@pytest.fixture(scope="module")
def pod(lakebase: Lakebase) -> Iterator[Client]:
    """Runs scripts with the declared user's login."""
    # New members keep the nodes busy. A primary that stood still for the default 1.5 s would be replaced under a client.
    with declared(lakebase, "failover.detection", "10s"):
        lakebase.wait_ready()
        run = run_client(lakebase, _POD, {"PGCONNECT_TIMEOUT": "60"})
        yield run
    run("psql -Xc 'DROP TABLE IF EXISTS features'")
    lakebase.namespace.kubectl("delete", "pod", _POD, "--wait=false")
    lakebase.wait_ready()


@pytest.fixture
def client(pod: Client) -> Client:
    """The same, with a new table."""
    pod(f"psql -Xc 'DROP TABLE IF EXISTS features; CREATE TABLE features AS SELECT generate_series(1, {_ROWS}) AS id'")
    return pod


@contextmanager
def declared(lakebase: Lakebase, path: str, value: object) -> Generator[None]:
    """Sets a field of the spec, such as `compute.sleepAfter`, and removes it after the block."""
    part, _, field = path.partition(".")
    lakebase.change(**{part: {field: value} if field else value})
    try:
        yield
    finally:
        lakebase.change(**{part: {field: None} if field else None})


def wait_true(lakebase: Lakebase, condition: str) -> None:
    """Returns as soon as the condition holds. Polling would give the lakebase time that a script does not give it."""
    lakebase.namespace.kubectl("wait", "lakebase/demo", f"--for=condition={condition}", "--timeout=180s", seconds=200)


@pytest.mark.promise("On Kubernetes, a client works at its first try once a feature says that it is done")
@pytest.mark.promise("A Branch has its own members, login and certificates, which go with it")
def test_branch_takes_writes_at_once_and_leaves_nothing(lakebase: Lakebase, client: Client) -> None:
    """The operator's log tells the branch from its lakebase."""
    namespace, branch = lakebase.namespace, Branch(lakebase, "trial")

    lakebase.command("branch", "--name", branch.name)
    try:
        password = namespace.kubectl("get", "secret", "trial-app", "--template={{.data.password | base64decode}}")
        assert client(f"PGHOST=trial-rw PGPASSWORD='{password}' psql -Xc 'DELETE FROM features'") == f"DELETE {_ROWS}"
    finally:
        lakebase.command("branch", "--name", branch.name, "--delete")

    assert client(_WORK) == _ROWS
    log = operator_kubectl("logs", leader(), "--tail=-1")
    assert f"{namespace.name}/demo: BranchMade: trial" in log
    assert f"{namespace.name}/demo/trial: Created: " in log
    wait_for("the branch's objects are gone", lambda: not branch.objects(), 120, lambda: str(branch.objects()))


@pytest.mark.promise("On Kubernetes, a client works at its first try once a feature says that it is done")
@pytest.mark.promise("On Kubernetes, a restore and its undo leave no volume of the old members")
def test_clients_work_as_soon_as_restore_and_undo_return(lakebase: Lakebase, client: Client) -> None:
    """Regression: the Service still refused them. The undo also restarted its new primary, and recorded that as a failure."""
    state = uuid_of(lakebase)
    client("psql -Xc 'TRUNCATE features'")
    history = lakebase.command("history", "--since", "5 minutes ago")
    transactions = re.findall(r"(\d+) +app: truncated public.features", history)
    assert transactions, history

    said = lakebase.command("restore", "--before", transactions[-1], "--yes")

    assert client(f"{_WORK} && {_READ}").split() == [_ROWS, _ROWS]
    assert re.search(r"writes were blocked for \d+ ms", said)

    with declared(lakebase, "retention.undoFor", "1s"):
        print(said, lakebase.command("restore", "--undo", "--yes"))

        assert client(f"{_WORK} && {_READ}").split() == ["0", "0"]
    assert uuid_of(lakebase) == state
    assert [change.cause for change in lakebase.settled().failovers] == [FailoverCause.FENCE_RELEASED]
    wait_for("the restored state has expired", lambda: not typed_status(lakebase).kept, 60)

    def volumes() -> set[str]:
        return set(re.findall(r"demo-ps-\d+", lakebase.namespace.kubectl("get", "pvc", "--output=name")))

    wait_for(
        "the old volumes are gone", lambda: volumes() == set(lakebase.pods("pageserver")), 120, lambda: str(volumes())
    )


@pytest.mark.promise("On Kubernetes, backups are made and verified without a restart")
@pytest.mark.promise("On Kubernetes, a client works at its first try once a feature says that it is done")
def test_backup_has_the_rows_of_a_client(lakebase: Lakebase, client: Client) -> None:
    """The verification queries a PostgreSQL that is started from the backup. The stream keeps up meanwhile."""
    to = cast("Document", example_field("backup.yaml", "backup"))["to"]
    verify = {"sql": "SELECT count(*) = 1 FROM features WHERE id = 0"}

    with declared(lakebase, "backup", {"to": to, "prove": "never", "verify": verify, "stream": True}):
        wait_true(lakebase, "BackedUp")
        client("psql -Xc 'UPDATE features SET id = 0 WHERE id = 1'")
        assert "verified" in lakebase.command("backup", "--keep", "1d", "--prove")
        wait_true(lakebase, "Streaming")
        assert re.search(r"stream +s3://\S+ is \d\.\d s behind", said := lakebase.command("status")), said

    wait_for("backups are off", lambda: not lakebase.condition("BackedUp") and not lakebase.pod("demo-proof"), 60)
    wait_for("the shipper is gone", lambda: not lakebase.pods("shipper"), 60)
    assert client(_WORK) == _ROWS


@pytest.mark.promise("On Kubernetes, a client works at its first try once a feature says that it is done")
def test_pooler_admits_clients_as_soon_as_it_says_so(lakebase: Lakebase, client: Client) -> None:
    """Regression: a pooler that was added later refused every login for a minute."""
    with declared(lakebase, "pooler", {"instances": 1}):
        wait_true(lakebase, "Pooler")
        assert client(f"PGHOST=demo-pooler {_WORK}") == _ROWS

    wait_for("the pooler is gone", lambda: not lakebase.pods("pooler"), 120)
    assert client(_WORK) == _ROWS


@pytest.mark.promise("On Kubernetes, clients wake a sleeping lakebase, and scaling does not")
@pytest.mark.promise("On Kubernetes, a client works at its first try once a feature says that it is done")
def test_client_wakes_a_lakebase_that_was_told_to_sleep(lakebase: Lakebase, client: Client) -> None:
    """Without the field, the proxy goes and the replicas return."""
    with declared(lakebase, "compute.sleepAfter", "5s"):
        wait_true(lakebase, "Asleep")
        assert client(_WORK) == _ROWS
    assert lakebase.settled().failovers[0].cause is FailoverCause.WAKE

    lakebase.wait_ready()
    assert client(f"{_WORK} && {_READ}").split() == [_ROWS, _ROWS]
    wait_for("the proxy is gone", lambda: not lakebase.pods("door"), 120)

"""What the operator does and says when object storage falls silent or ignores conditions, and when PostgreSQL crashes."""

import signal
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest

from lakebase_operator.platform.local import procfs
from lakebase_testing.cloud_bucket import CloudBucket
from lakebase_testing.http_proxy import Answer, Request, serving
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import number
from lakebase_testing.waiting import wait_for

SERVER = "demo-ps-0"


@dataclass
class Store:
    """A bucket that takes requests, but answers them only while `answers` is set."""

    bucket: CloudBucket = field(default_factory=CloudBucket)
    answers: threading.Event = field(default_factory=threading.Event)

    def __call__(self, request: Request) -> Answer:
        self.answers.wait()
        return self.bucket(request)


@pytest.fixture(scope="module")
def store() -> Store:
    """The store of `lakebase`."""
    found = Store()
    found.answers.set()
    return found


@pytest.fixture(scope="module")
def lakebase(store: Store) -> Iterator[LocalLakebase]:
    """One lakebase for all tests."""
    with serving(store) as store.bucket.endpoint:
        keys = {name.removeprefix("BACKUP_"): setting for name, setting in store.bucket.variables.items()}
        with LocalLakebase(environment=keys, up=False) as found:
            found.up("--object-storage", f"{store.bucket.url}/demo")
            yield found


@pytest.mark.promise("A crash of PostgreSQL that ends all sessions shows in the status")
def test_a_backend_that_is_killed_shows_in_the_status(lakebase: LocalLakebase) -> None:
    """It ends every session, as when the kernel lacks memory. Regression: only PostgreSQL's log told of it."""

    def backends() -> list[procfs.Process]:
        return [it for it in lakebase.postgres("demo-0") if " app app " in " ".join(procfs.command(it.pid))]

    with lakebase.connect():
        # `up` tries the password in a session of its own, whose backend may outlive the command.
        wait_for("the end of other sessions", lambda: len(backends()) == 1)
        (backend,) = backends()
        assert procfs.send(backend, signal.SIGKILL)

    lakebase.wait_status("the crash and the return", lambda it: it.crashes and it.phase == "Ready")

    said = " ".join(lakebase.command("status").stdout.split())
    assert "all sessions were ended" in said
    assert "was terminated by signal 9" in said


@pytest.mark.promise("No page server is restarted while object storage is silent, and commits go on")
def test_a_rollout_waits_for_a_silent_store_whose_flaws_the_status_names(lakebase: LocalLakebase, store: Store) -> None:
    """Regression: the page server was stopped and could not start, while `ObjectStorage` said `Answers` for minutes."""
    with lakebase.connect() as connection:
        connection.execute("create table t as select generate_series(1, 1000) i")
    server = lakebase.admin(SERVER)
    assert wait_for("the try", lambda: server.get("/v1/status")["has_conditional_writes"]) is True
    before = lakebase.process(SERVER)

    store.answers.clear()
    try:
        flush = threading.Thread(target=server.call, args=("POST", "/v1/freeze"))
        flush.start()
        lakebase.change(retention={"history": "2h"})
        rollout = lakebase.spawn("up", "-f", str(lakebase.manifest_file))
        lakebase.wait_status("the failing upload", lambda it: it.reason("TakesNothing"), timeout_seconds=30)
        status = lakebase.wait_status(
            "the wait", lambda it: f"{SERVER}: restart waits for object storage" in it.waiting
        )
        assert (lakebase.process(SERVER), status.holds("Ready")) == (before, True)
        with lakebase.connect() as connection:
            connection.execute("insert into t values (1001)")
        store.bucket.honours_conditions = False
    finally:
        store.answers.set()

    output = rollout.communicate(timeout=120)
    flush.join()
    assert rollout.returncode == 0, output
    assert lakebase.process(SERVER) != before
    lakebase.wait_status("the flaw", lambda it: it.reason("ConditionsIgnored") and it.phase == "Ready")
    assert "ignores conditional writes" in lakebase.command("status").stdout
    with lakebase.connect() as connection:
        assert number(connection, "select count(*) from t") == 1001

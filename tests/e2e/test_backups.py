"""A backup to a second store, its verification, and a restore after the first bucket is lost. Each test builds on the last."""

from typing import cast

import pytest

from lakebase_testing.examples import example_field
from lakebase_testing.kubernetes import (
    CommandFailed,
    Document,
    Lakebase,
    Namespace,
    Writer,
    object_store,
    sql,
    wait_for,
)
from lakebase_testing.kubernetes_branch import typed_status

_SECOND = "elsewhere"
# The kubelet and a shell would each change this text, if it reached them as an argument or a variable.
_VERIFY = "SELECT count(*) = 1000 AND length($$'$(HOME)'$$) = 9 FROM kept"


class Restored(Lakebase):
    """The lakebase that begins with the backup."""

    name = "restored"


@pytest.fixture(scope="module")
def second_store(namespace: Namespace) -> Document:
    """The address and the Secret of a second S3 server. Neither server accepts the keys of the other."""
    text = object_store().replace("objectstore", _SECOND).replace("for-trying-only", "of-the-second-store")
    namespace.kubectl("apply", "-f", "-", text=text)
    namespace.kubectl("rollout", "status", f"deployment/{_SECOND}", "--timeout=180s", seconds=200)
    return {"endpoint": f"http://{_SECOND}:9000", "credentials": {"secretName": _SECOND}}


def wait_condition(lakebase: Lakebase, kind: str, text: str) -> None:
    """Waits until the reason or the message of a condition contains the text."""
    wait_for(f"{kind}: {text}", lambda: text in lakebase.condition(kind), 240, lambda: lakebase.condition(kind))


@pytest.mark.promise("On Kubernetes, backups are made and verified without a restart")
def test_backup_is_made_and_verified_without_restarting_a_member(second_store: Document, lakebase: Lakebase) -> None:
    """The first manifest names a Secret that does not exist. The status says so, and the correction takes effect at once."""
    sql(lakebase, "CREATE TABLE kept AS SELECT generate_series(1, 1000) AS id")
    members, example = lakebase.pods(), cast("dict[str, Document]", example_field("backup.yaml", "backup"))
    mistaken = {**example["to"], **second_store, "credentials": {"secretName": "mistyped"}}

    lakebase.change(backup={**example, "to": mistaken, "verify": {"sql": _VERIFY}})
    wait_condition(lakebase, "BackedUp", "mistyped")
    lakebase.change(backup={"to": second_store})

    wait_condition(lakebase, "BackedUp", "BackupIsRecent")
    wait_condition(lakebase, "BackupProven", "ProofIsRecent")
    wait_for("the jobs' pods are gone", lambda: not (lakebase.pod("demo-backup") or lakebase.pod("demo-proof")), 60)
    assert lakebase.pods() == members


@pytest.mark.promise("A failed verification says why, and leaves the lakebase ready")
def test_failed_verification_says_why_and_leaves_the_lakebase_ready(lakebase: Lakebase) -> None:
    """The verification's pod is deleted, so the reason must reach the command and the status."""
    lakebase.change(backup={"verify": {"sql": "SELECT count(*) FROM missing_table"}})

    with pytest.raises(CommandFailed, match="missing_table"):
        lakebase.command("backup", "--prove")

    assert lakebase.condition("BackupProven").startswith("ProofFailed")
    assert lakebase.condition("Ready").startswith("Ready")


@pytest.mark.promise("On Kubernetes, a backup restores a lakebase whose own objects are gone")
def test_restore_needs_only_the_second_store_and_then_outlives_it(second_store: Document, lakebase: Lakebase) -> None:
    """`deletionPolicy: Delete` empties the first bucket, and must leave the backups."""
    namespace = lakebase.namespace
    lakebase.change(deletionPolicy="Delete", backup={"prove": "never"})
    writer = Writer(lakebase)
    before = set(writer.acknowledged())
    lakebase.command("backup")
    writer.stop()
    lakebase.delete()
    find = ("exec", "deployment/objectstore", "--", "find", "/data/lakebase", "-path", "*/demo/*", "-type", "f")
    wait_for("the first bucket is empty", lambda: not namespace.kubectl(*find), 180)
    example = cast("dict[str, Document]", example_field("restore-from-backup.yaml", "bootstrap"))
    bootstrap = {"restore": {**example["restore"], **second_store}}
    storage = example_field("restore-from-backup.yaml", "objectStorage")

    restored = Restored(namespace, bootstrap=bootstrap, objectStorage=storage)
    restored.wait_ready()

    assert before <= set(map(int, sql(restored, "SELECT id FROM written").split()))
    pods = ("get", "pods", "--selector", f"{restored.label}={restored.name}", "-o", "json")
    wait_for("no pod has the backup's keys", lambda: _SECOND not in namespace.kubectl(*pods), 240)
    borrowing = typed_status(restored).borrowing
    assert borrowing is not None
    assert borrowing.bytes == 0

    # A cold start without the backup, the status and any cache.
    namespace.kubectl("delete", "deployment", _SECOND)
    restored.delete()
    namespace.kubectl("delete", "pvc", "--selector", "app.kubernetes.io/component=pageserver")
    again = Restored(namespace, bootstrap=bootstrap, objectStorage=storage)
    again.wait_ready()

    assert sql(again, "SELECT sum(id) FROM kept").strip() == "500500"

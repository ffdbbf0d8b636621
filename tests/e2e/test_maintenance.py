"""A new engine image on three lakebases: two roll one after the other, and one waits for its window."""

from datetime import UTC, datetime, timedelta
from typing import cast

import pytest

from lakebase_operator.api.maintenance import MaintenanceStatus
from lakebase_testing.helm import USUAL, install
from lakebase_testing.kubernetes import ENGINE_IMAGE, Document, Lakebase, Namespace, sql, wait_for

NEW_IMAGE = f"docker.io/{ENGINE_IMAGE}"
"""The same image by its full name, which the operator treats as another one."""
_ROLLOUTS_SECONDS = 400


class Tiny(Lakebase):
    """A lakebase with one page server, and by default one compute."""

    def __init__(self, namespace: Namespace, name: str, replicas: int = 0, **spec: object) -> None:
        """Creates it in the namespace's object store."""
        self.name = name
        store = {
            "url": f"s3://lakebase/{name}",
            "endpoint": "http://objectstore:9000",
            "credentials": {"secretName": "objectstore"},
        }
        compute = {"replicas": replicas, "cache": {"size": "256Mi"}}
        super().__init__(namespace, compute=compute, pageServers={"shards": 1}, objectStorage=store, **spec)

    def images(self) -> set[str]:
        """Returns the images of its members."""
        return {str(cast("list[Document]", pod["spec"]["containers"])[0]["image"]) for pod in self._listed()}


def states(namespace: Namespace) -> dict[str, MaintenanceStatus]:
    """Returns what the lakebases say about restarts, all at the same moment."""
    return {
        str(found["metadata"]["name"]): MaintenanceStatus.model_validate(found["status"].get("maintenance", {}))
        for found in namespace.listed("lakebaseclusters")
    }


@pytest.mark.promise("Only so many lakebases roll at a time, and a failed rollout stops the others")
@pytest.mark.usefixtures("usual_release")
def test_lakebases_take_turns_and_a_closed_window_holds_through_a_failover(namespace: Namespace) -> None:
    """The chart gets the limit together with the image, so the new operator has to learn the old image from the pods."""
    later = datetime.now(UTC) + timedelta(hours=12)
    first, second = Tiny(namespace, "first"), Tiny(namespace, "second")
    closed = Tiny(namespace, "closed", 1, maintenance={"window": f"0 {later.hour} * * *", "timeZone": "Etc/UTC"})
    for lakebase in (first, second, closed):
        lakebase.wait_ready()
    before, old = closed.pods(), closed.primary()
    sql(closed, "CREATE TABLE kept AS SELECT 42 AS answer")
    assert namespace.kubectl("get", "pdb", "closed-computes", "-o", "jsonpath={.status.expectedPods}") == "2"
    rolling: list[set[str]] = []

    def have_rolled() -> bool:
        found = states(namespace)
        rolling.append({name for name, state in found.items() if state.rollout})
        pair = (found[first.name], found[second.name])
        return not rolling[-1] and all(it.held and it.held.engine_image == NEW_IMAGE for it in pair)

    try:
        install(USUAL, "rollouts.atOnce=1", f"images.engine={NEW_IMAGE}")
        wait_for("two lakebases have rolled", have_rolled, _ROLLOUTS_SECONDS, lambda: str(states(namespace)))

        assert max(map(len, rolling)) == 1
        assert first.images() == second.images() == {NEW_IMAGE}
        assert closed.pods() == before
        assert states(namespace)[closed.name].until == f"{later:%Y-%m-%dT%H}:00:00Z"
        assert "waits for the maintenance window" in " ".join(closed.command("status").split())

        namespace.kubectl("delete", "pod", old, "--grace-period=0", "--force")
        wait_for("another primary", lambda: closed.primary() != old, 60)
        wait_for("another replica", lambda: set(closed.pods("compute").values()) - set(before.values()), 120)
        closed.wait_ready()

        assert closed.images() == {ENGINE_IMAGE}
        assert sql(closed, "SELECT answer FROM kept").strip() == "42"
    finally:
        # The usual release would otherwise roll them back, beside the next scenario.
        namespace.kubectl("delete", "lakebaseclusters", first.name, second.name, closed.name, "--wait=false")

"""A standby on a real API server, up to its seal. The simulated nodes do not know its jobs, so the test ends their pods."""

import json
import re
import subprocess
from datetime import UTC, datetime
from typing import cast

import pytest

from lakebase_testing.kubernetes import Document, Lakebase, Namespace, wait_for
from simulated_nodes.pods import ended


def end_job(namespace: Namespace, word: str, message: str) -> str:
    """Waits for the standby's pod with this argument, and lets it succeed. Returns the pod as JSON."""

    def running() -> Document | None:
        found = cast("Document | None", namespace.find("pod", "demo-standby"))
        text = json.dumps(found)
        return found if f'"{word}"' in text and "nodeName" in text and "Succeeded" not in text else None

    pod = wait_for(f"the job `{word}`", running, 60)
    status = json.dumps({"status": ended(pod, 0, datetime.now(UTC))})
    status = status.replace('"exitCode"', f'"message": {json.dumps(message)}, "exitCode"')
    namespace.kubectl("patch", "pod/demo-standby", "--subresource=status", "--type=merge", "--patch", status)
    return json.dumps(pod)


@pytest.mark.usefixtures("operator")
def test_standby_has_only_jobs_until_the_plugin_has_promoted_it(namespace: Namespace) -> None:
    """The lakebase then begins under the UUID that the seal has."""
    stream = {"complete_at": datetime.now(UTC).isoformat(), "has_gap": False, "is_ended": False, "sealed_by": None}
    looked = f'"stream":{json.dumps(stream)}\n'
    lakebase = Lakebase(namespace, standby={"from": "s3://west/demo", "prove": "never"})
    end_job(namespace, "list", looked)
    wait_for("the standby is ready", lambda: lakebase.condition("Ready").startswith("Standby"), 60)
    assert re.search(r"is a standby.* s behind", lakebase.command("status"), re.DOTALL)
    assert set(lakebase.pods()) <= {"demo-standby"}

    with lakebase.spawn("promote", "--yes", output=subprocess.DEVNULL) as promotion:
        try:
            end_job(namespace, "list", looked)
            seal = end_job(namespace, "seal", "the stream continues backup 1; it is sealed\n")
            identity = cast("dict[str, str]", wait_for("an identity", lambda: lakebase.status().get("identity"), 60))
        finally:
            promotion.terminate()

    assert f"--by={identity['cluster']}" in seal
    wait_for(
        "safekeepers in place of the job", lambda: lakebase.pods("safekeeper") and not lakebase.pod("demo-standby"), 60
    )

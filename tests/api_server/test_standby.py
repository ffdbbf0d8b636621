"""A standby on a real API server, up to its seal. The simulated nodes do not know its jobs, so the test ends their pods."""

import base64
import json
import re
import subprocess
from datetime import UTC, datetime
from typing import cast

import pytest

from lakebase_operator.postgres.scram_verifiers import new_verifier
from lakebase_operator.resources.source_logins import key_of
from lakebase_testing.kubernetes import Document, Lakebase, Namespace, wait_for
from simulated_nodes.pods import ended


class West(Lakebase):
    """The simulated nodes find certificates by a member's name, so a second `demo` would lock the operator out of the first."""

    name = "west"


def end_job(namespace: Namespace, word: str, message: str, name: str = "west-standby") -> str:
    """Waits for the standby's pod with this argument, and lets it succeed. Returns the pod as JSON."""

    def running() -> Document | None:
        found = cast("Document | None", namespace.find("pod", name))
        text = json.dumps(found)
        return found if f'"{word}"' in text and "nodeName" in text and "Succeeded" not in text else None

    pod = wait_for(f"the job `{word}`", running, 60)
    status = json.dumps({"status": ended(pod, 0, datetime.now(UTC))})
    status = status.replace('"exitCode"', f'"message": {json.dumps(message)}, "exitCode"')
    namespace.kubectl("patch", f"pod/{name}", "--subresource=status", "--type=merge", "--patch", status)
    return json.dumps(pod)


@pytest.mark.usefixtures("operator")
def test_standby_has_only_jobs_until_the_plugin_has_promoted_it(namespace: Namespace) -> None:
    """The lakebase then begins under the UUID that the seal has."""
    stream = {"complete_at": datetime.now(UTC).isoformat(), "has_gap": False, "is_ended": False, "sealed_by": None}
    looked = f'"stream":{json.dumps(stream)}\n'
    lakebase = West(namespace, standby={"from": "s3://west/demo"})
    end_job(namespace, "list", looked)
    _, salting, keys = new_verifier("of the source").split("$")
    end_job(namespace, "prove", f"{key_of('app')} {salting} {base64.b64decode(keys[:44])[:2].hex()}\n", "west-proof")
    wait_for("the missing password", lambda: lakebase.condition("LoginsMatch").startswith("LoginsDiffer"), 60)
    namespace.kubectl("create", "secret", "generic", "west-app", "--from-literal=password=of the source")
    wait_for("the standby is ready", lambda: lakebase.condition("Ready").startswith("Standby"), 60)
    assert re.search(r"is a standby.* s behind", lakebase.command("status"), re.DOTALL)
    assert set(lakebase.pods()) <= {"west-standby", "west-proof"}

    with lakebase.spawn("promote", "--yes", output=subprocess.DEVNULL) as promotion:
        try:
            end_job(namespace, "list", looked)
            seal = end_job(namespace, "seal", "the stream continues backup 1; it is sealed\n")
            assert cast("Document", lakebase.status()["standby"])["loginProblem"] == ""
            identity = cast("dict[str, str]", wait_for("an identity", lambda: lakebase.status().get("identity"), 60))
        finally:
            promotion.terminate()

    assert f"--by={identity['cluster']}" in seal
    wait_for(
        "safekeepers in place of the job", lambda: lakebase.pods("safekeeper") and not lakebase.pod("west-standby"), 60
    )

"""Declared roles on a real API server: which Secrets count, and which entries it refuses."""

import asyncio
import json
from contextlib import AsyncExitStack

import pytest

from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.kubeconfig import find_access
from lakebase_operator.platform.kubernetes.role_secrets import LABEL, RoleSecrets
from lakebase_operator.postgres.scram_verifiers import NoPassword
from lakebase_operator.resources.kubernetes.meta import Owner
from lakebase_testing.examples import example_manifest
from lakebase_testing.kubernetes import CommandFailed, Lakebase, Namespace


@pytest.mark.promise("A role's password is read only from a Secret with the lakebase's label")
def test_only_a_secret_with_the_lakebases_label_is_read_and_followed(namespace: Namespace) -> None:
    """A manifest must not get at other passwords, nor learn which Secrets exist."""
    spec = LakebaseCluster.model_validate(example_manifest("roles.yaml")).spec
    for name, labels in (("own", {LABEL: "demo"}), ("foreign", {LABEL: "other"}), ("plain", None)):
        secret = {"metadata": {"name": name, "labels": labels}, "stringData": {"username": "shop", "password": "one"}}
        namespace.kubectl("create", "-f", "-", text=json.dumps({"apiVersion": "v1", "kind": "Secret", **secret}))

    async def whole() -> None:
        async with AsyncExitStack() as stack, asyncio.timeout(60):
            api = Api(find_access())
            stack.push_async_callback(api.close)
            secrets = RoleSecrets(api, Owner("demo", namespace.name, "u"), poll_seconds=0.5)
            stack.push_async_callback(secrets.close)
            for name in ("foreign", "plain", "missing"):
                with pytest.raises(NoPassword, match=f"there is no Secret {name} with the label"):
                    await secrets.read(name, "shop")
            with pytest.raises(NoPassword, match="`username` in Secret own is not ann"):
                await secrets.read("own", "ann")
            known = None
            for password in ("two", "three"):
                namespace.kubectl(
                    "patch", "secret", "own", "--patch", json.dumps({"stringData": {"password": password}})
                )
                while (versions := secrets.versions(spec)) == known:  # noqa: ASYNC110  # Only a call starts a poll.
                    await asyncio.sleep(0.02)
                known = versions
                assert (list(versions or ()), await secrets.read("own", "shop")) == (["own"], password)
            # A poll that is cancelled in its TLS handshake leaves a socket open, which pytest takes for an error.
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    asyncio.run(whole())


@pytest.mark.promise("`kubectl apply` refuses a mistaken manifest, and says what to write")
def test_the_api_server_refuses_mistaken_entries(namespace: Namespace) -> None:
    """The error appears at `kubectl apply`."""
    lakebase = Lakebase(namespace, roles=[{"name": "a", "passwordSecret": {"name": "a"}}])
    lakebase.change(databases=[{"name": "a", "ensure": "absent"}])
    for change, expected in (
        ({"roles": [{"name": "lakebase_operator"}]}, "uses this name"),
        ({"roles": [{"name": "a"}, {"name": "a"}]}, "Duplicate value"),
        ({"roles": [{"name": "a", "passwordSecret": {"name": "a"}, "disablePassword": True}]}, "not both"),
        ({"databases": [{"name": "a"}]}, "as owner"),
    ):
        with pytest.raises(CommandFailed, match=expected):
            lakebase.change(**change)

"""What the shipper gets on both platforms: the keys, the role and the KMS key of the backups' store, and no others."""

import os

import pytest

from control_plane.clusters import demo
from control_plane.site import SimulatedSite
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.status import Identity, SafekeeperGrant
from lakebase_operator.platform.kubernetes.previous_spec import PreviousSpec
from lakebase_operator.platform.local.backup_store import member_variables
from lakebase_operator.resources.kubernetes.meta import Owner
from lakebase_operator.resources.kubernetes.pod import pod, template
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.shipper import shipper
from lakebase_operator.resources.site import Role

OWN = {"url": "s3://east/demo", "credentials": {"secretName": "east-keys"}, "serviceAccountName": "east-role"}


def declared(to: dict[str, object], **more: object) -> tuple[ClusterSpec, Manifest]:
    """A spec that streams to this store, and its shipper."""
    spec = demo(objectStorage=OWN, backup={"to": {"url": "s3://west/demo", **to}, "stream": True}, **more).spec
    assert spec.backup is not None
    grants = [SafekeeperGrant(name="demo-sk-0", member=1)]
    return spec, shipper("demo", spec.backup.to, Identity(cluster="c", branch="b"), grants, SimulatedSite())


def pod_text(to: dict[str, object], **more: object) -> str:
    """The shipper's pod."""
    spec, manifest = declared(to, **more)
    return str(pod(manifest, Owner("demo", "shop", "uid"), template(spec, Role.SHIPPER, Defaults("engine"))))


def test_pod_has_the_first_stores_role_only_if_the_backups_have_no_access_of_their_own() -> None:
    """Jobs do the same."""
    with_keys, without = pod_text({"credentials": {"secretName": "west-keys"}}), pod_text({})

    assert "{'secretRef': {'name': 'west-keys'}}" in with_keys
    assert "east-" not in with_keys
    assert ("east-role" in without, "east-keys" in without) == (True, False)


def test_pod_is_placed_like_the_page_servers_without_their_containers() -> None:
    """A patch for another container would add one without an image."""
    patch = {"spec": {"nodeSelector": {"pool": "storage"}, "containers": [{"name": "pageserver"}]}}

    text = pod_text({}, overlay={"pageServers": patch})

    assert ("'pool': 'storage'" in text, "pageserver" in text) == (True, False)


@pytest.mark.parametrize("stream", [False, True])
def test_refused_pod_has_an_earlier_one_only_if_there_was_a_stream_to_that_bucket(stream: bool) -> None:
    """Any other would have the keys and the endpoint of another store."""
    spec = {"objectStorage": OWN, "backup": {"to": {"url": "s3://west/demo"}, "stream": stream}}
    found: dict[str, object] = {
        "apiVersion": demo().api_version,
        "kind": "LakebaseCluster",
        "metadata": {"name": "demo", "resourceVersion": "1"},
        "spec": spec,
        "status": {"acceptedSpec": spec},
    }

    previous = PreviousSpec(found, Defaults("engine"))

    previous.update(declared({"credentials": {"secretName": "new-keys"}})[0], None, ())
    assert (Role.COMPUTE in previous.templates, Role.SHIPPER in previous.templates) == (True, stream)
    previous.update(declared({"url": "s3://north/demo"})[0], None, ())
    assert Role.SHIPPER not in previous.templates


@pytest.mark.parametrize("prefix", ["", "BACKUP_"])
def test_local_shipper_gets_the_kms_key_beside_its_keys(prefix: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Any variable with the prefix hides the usual ones from the engine."""
    monkeypatch.setattr(os, "environ", {f"{prefix}AWS_ACCESS_KEY_ID": "key"})

    found = member_variables(*declared({"kmsKey": "alias/west"}))

    assert found == {f"{prefix}AWS_SERVER_SIDE_ENCRYPTION": "aws:kms", f"{prefix}AWS_SSE_KMS_KEY_ID": "alias/west"}

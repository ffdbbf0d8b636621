"""A lakebase without members, on which tests type verbs. `verb_plays.py` has what the operator and the members answer."""

import shlex
import shutil
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from typing import cast

import pytest

from control_plane.clusters import demo
from lakebase_operator.__main__ import main
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli import plugin
from lakebase_operator.cli.kubernetes.session import connected
from lakebase_operator.cli.kubernetes.target import KubernetesTarget
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.target import Target
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.platform.local.branch_homes import all_branches, is_deleted
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.api_in_memory import ApiInMemory

SHOP = "/apis/lakebase.dev/v1alpha1/namespaces/shop"
PODS = "/api/v1/namespaces/shop/pods"
MADE = "1970-01-01T00:00:02Z"
SECRETS = "/api/v1/namespaces/shop/secrets"
MANIFEST = demo(
    objectStorage={"url": "s3://bucket/demo"},
    bootstrap={"initdb": {"database": "app", "owner": "app"}},
    pageServers={"shards": 2, "cache": {"size": "1Gi"}},
    backup={"to": {"url": "s3://other/backups"}},
    pooler={},
    lakehouse={"to": {"url": "s3://lake/demo"}},
    roles=[{"name": "clerk", "login": True, "passwordSecret": {"name": "till"}}],
    databases=[{"name": "shop", "owner": "clerk"}],
)
SHARD = {"shard": 0, "begin": 0, "end": 1, "generation": 1}
STORE = {"url": "s3://other/backups"}
READY: Object = {
    "phase": "Ready",
    "primary": "demo-0",
    "term": 3,
    "observedGeneration": 9,
    "identity": {"cluster": "c", "branch": "present"},
    "backup": STORE,
}


class Scene:
    """The lakebase `demo`. Each pause of a command takes a second, in which the operator writes the status."""

    def __init__(self, directory: Directory, request: pytest.FixtureRequest, *, is_local: bool) -> None:
        self.directory, self.api, self.is_local = directory, ApiInMemory(), is_local
        self.monkeypatch = cast("pytest.MonkeyPatch", request.getfixturevalue("monkeypatch"))
        self._capsys = cast("pytest.CaptureFixture[str]", request.getfixturevalue("capsys"))
        self.seconds = 0.0
        self.cleanup = ExitStack()
        request.addfinalizer(self.cleanup.close)
        self.operator: Callable[[str], Object] = lambda _: {}
        """Returns how the status differs from READY, given the id of the stored request."""

    @contextmanager
    def target(self) -> Generator[Target]:
        """Yields another person's view of the lakebase."""
        with connected(None) as session:
            yield LocalTarget(self.directory) if self.is_local else KubernetesTarget(session, "demo")

    def request(self, new: Request | None = None) -> Request:
        """Returns the stored request, after storing `new`."""
        with self.target() as target:
            assert new is None or target.swap_request(target.read_request(), new)
            return target.read_request() or Request("", RequestKind.PREVIEW)

    def write(self, **changes: object) -> None:
        """Writes the status of the lakebase and of its branches."""
        status = ClusterStatus.model_validate(READY | changes).model_dump(mode="json", by_alias=True)
        for each in (self.directory, *all_branches(self.directory)) if self.is_local else ():
            each.status.replace(each.status.read().version, status)
        for path in [path for path in self.api.objects if path.startswith(SHOP)]:
            self.api.write(path, {"metadata": {}, "status": status})

    def program(self, name: str, script: str) -> None:
        """Has the engine, psql or kubectl be this shell script."""
        (self.directory.root / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.directory.root / name).chmod(0o755)

    def pause(self) -> None:
        """Lets the operator work."""
        self.seconds += 1
        for branch in filter(is_deleted, all_branches(self.directory)):
            shutil.rmtree(branch.home)
        self.write(**self.operator(self.request().id))

    def type(self, verb: str, rest: str = "", expected: int = 0) -> str:
        """Runs a verb, checks its exit status, and returns all that it has printed."""
        if self.is_local:
            ended = main(["local", *verb.split(), "--dir", str(self.directory.root), *shlex.split(rest)])
        else:
            ended = plugin.main([*verb.split(), "demo", *shlex.split(rest)])
        shown = "".join(self._capsys.readouterr())
        assert ended == expected, shown
        return shown

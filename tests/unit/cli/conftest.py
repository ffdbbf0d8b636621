"""The scene in which verbs are tested, once on each target."""

import fcntl
import os
import signal
from collections.abc import Iterator

import pytest

from lakebase_operator.cli.local.declare import declare
from lakebase_operator.cli.person import Person
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.engine import Engine
from lakebase_operator.platform.local.passwords import Passwords
from lakebase_operator.postgres.login import Login
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.api_in_memory import as_current_cluster
from lakebase_testing.verb_scene import MANIFEST, SECRETS, SHOP, Scene

_LOGIN = ("PGDATABASE", "PGPASSWORD")


@pytest.fixture(params=["local", "kubernetes"])
def scene(
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[Scene]:
    """The engine, psql and kubectl are scripts that print their arguments."""
    root = tmp_path_factory.mktemp("v")
    found = Scene(directory := Directory(root), request, is_local=request.param == "local")
    directory.create(Settings("demo", Engine(f"{root}/lakebase", "", str(root), ""), "s3://bucket/demo"))
    for program in ("lakebase", "psql", "kubectl"):
        found.program(program, 'echo "$@"')
    declare(directory, MANIFEST)
    Passwords(directory.secrets).keep(Login("127.0.0.1", 1, "app", "secret", "app"))
    document: Object = MANIFEST.model_dump(mode="json", by_alias=True, exclude_unset=True)
    found.api.write(
        f"{SHOP}/lakebaseclusters/demo",
        {**document, "metadata": {"name": "demo", "namespace": "shop", "generation": 1}},
    )
    found.api.write(f"{SECRETS}/demo-app", {"metadata": {}, "stringData": {"password": "secret"}})
    found.write()

    def become(_: str, words: list[str], environment: dict[str, str] | None = None) -> None:
        print(*(f"{name}={it}" for name, it in sorted((environment or {}).items()) if name in _LOGIN), *words)

    for name in ("execv", "execve", "execvp"):
        monkeypatch.setattr(os, name, become)
    monkeypatch.setenv("PATH", str(root))
    for name in _LOGIN:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(Person, "pause", found.pause)
    monkeypatch.setattr(Person, "seconds", staticmethod(lambda: found.seconds))
    monkeypatch.setattr("lakebase_operator.cli.kubernetes.branches.SETTLE_MS", 0)
    with directory.supervisor.lock.open("w") as lock, as_current_cluster(found.api.answer, root, monkeypatch):
        fcntl.flock(lock, fcntl.LOCK_EX)
        print(os.getpid(), file=lock, flush=True)
        yield found
    # `psql` prepares this for the program that replaces the process.
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)

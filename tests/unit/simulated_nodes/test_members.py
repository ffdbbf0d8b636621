"""Simulated members behave like real members, from empty disks to a first primary and through a failover."""

import json
from collections.abc import Mapping
from pathlib import Path

import pytest

from control_plane.acceptor import Refused
from lakebase_operator.platform import admin_replies as replies
from simulated_nodes.members import Json, Lakebase, Member

BRANCH = "22222222-2222-2222-2222-222222222222"
LOG = f"/v1/logs/11111111-1111-1111-1111-111111111111/{BRANCH}"


class Lives:
    """Three safekeepers with a log, and two computes. The clock advances 200 ms per request."""

    def __init__(self) -> None:
        self.now = 10_000
        self.lakebase = Lakebase()
        self.safekeepers = [self.lakebase.start_safekeeper(f"demo-sk-{n}", n + 1, f"disk-{n}", 0) for n in range(3)]
        self.computes = [
            self.lakebase.start_compute(f"demo-{n}", f"writer-{n}", BRANCH, f"life-{n}", 0) for n in range(2)
        ]
        members = [{"member": n + 1, "disk": f"disk-{n}", "address": f"demo-sk-{n}:7001"} for n in range(3)]
        beginning = {"system_id": "7", "segment_bytes": 16 << 20, "start_lsn": "0/3E8", "timeline": 1}
        for safekeeper in self.safekeepers:
            configuration = {"generation": 1, "members": members}
            body = {**beginning, "max_full_xid": "1", "shards": [0], "configuration": configuration}
            self.ask(safekeeper, "PUT", LOG, body)

    def ask(self, member: Member, method: str, path: str, body: Mapping[str, object] | None = None) -> Json:
        """Advances the clock and sends a request to a member."""
        self.now += 200
        return self.lakebase.answer(member, method, path, body or {}, self.now)

    def grant(self, compute: int, term: int) -> None:
        """Grants a term as the operator does: fences the safekeepers first."""
        writer = {"term": term, "writer": f"writer-{compute}"}
        for safekeeper in self.safekeepers:
            self.ask(safekeeper, "POST", f"{LOG}/fence", writer)
        self.ask(self.computes[compute], "POST", "/v1/grant", {**writer, "predecessor_ended": False})

    def state(self, compute: int) -> tuple[object, object, object]:
        """Lets the model advance, and returns a compute's role, state and whether it has a quorum."""
        for _ in range(2):
            self.ask(self.computes[compute], "GET", "/v1/status")
        said = self.ask(self.computes[compute], "GET", "/v1/status")
        return said["role"], said["state"], said["quorum"]


def test_a_compute_writes_when_it_was_granted_a_term() -> None:
    """The second compute stays a replica."""
    lives = Lives()

    lives.grant(0, 1)

    assert lives.state(0) == ("primary", "running", True)
    assert lives.state(1) == ("replica", "running", False)


def test_only_the_former_primary_is_deposed() -> None:
    """As with `end_with_term`, the deposed primary's pod exits, and the operator starts a new pod."""
    lives = Lives()
    lives.grant(0, 1)
    lives.state(0)

    lives.grant(1, 2)
    lives.state(1)

    assert lives.lakebase.deposed() == ["life-0"]


def test_a_primary_loses_its_quorum_without_any_request() -> None:
    """Otherwise the primary of a deleted lakebase would wait for a successor before its pod ends."""
    lives = Lives()
    lives.grant(0, 1)
    assert lives.state(0) == ("primary", "running", True)
    for safekeeper in lives.safekeepers:
        lives.lakebase.stop(safekeeper, lives.now)

    lives.lakebase.tick(lives.now + 200)

    assert not lives.computes[0].quorum


def test_a_safekeeper_keeps_its_log_over_a_restart() -> None:
    """The log belongs to the disk. A safekeeper on an empty disk has no log."""
    lives = Lives()
    lives.lakebase.stop(lives.safekeepers[0], lives.now)

    again = lives.lakebase.start_safekeeper("demo-sk-0", 1, "disk-0", lives.now)
    new = lives.lakebase.start_safekeeper("demo-sk-3", 4, "disk-3", lives.now)

    assert len(lives.ask(again, "GET", "/v1/status")["logs"]) == 1  # pyright: ignore[reportArgumentType]  # Untyped JSON.
    assert lives.ask(new, "GET", "/v1/status")["logs"] == []


def test_unknown_route_is_refused() -> None:
    """An operator that calls a route that the engine lacks must fail in the simulation too."""
    lives = Lives()

    with pytest.raises(Refused, match="not_found"):
        lives.ask(lives.computes[0], "POST", "/v2/grant")


def test_replies_fit_the_models_of_the_engine(tmp_path: Path) -> None:
    """Otherwise a missing field would show only as a timeout on a real API server."""
    lives = Lives()
    lives.grant(0, 1)
    imported = {"branch": BRANCH, "system_id": "7", "start_lsn": "0/3E8", "timeline": 1, "next_full_xid": "1"}
    (tmp_path / "cluster.json").write_text(json.dumps({**imported, "shards": [{"shard": 0, "begin": 0, "end": 8}]}))
    server, safekeeper = lives.lakebase.start_page_server(0, 1, BRANCH, tmp_path), lives.safekeepers[0]

    replies.SafekeeperStatus.model_validate(lives.ask(safekeeper, "GET", "/v1/status"))
    replies.PageServerStatus.model_validate(lives.ask(server, "GET", "/v1/status"))
    replies.BranchList.model_validate(lives.ask(server, "GET", "/v1/branches"))
    replies.Moment.model_validate(lives.ask(server, "GET", "/v1/moment"))
    for compute in lives.computes:
        replies.ComputeStatus.model_validate(lives.ask(compute, "GET", "/v1/status"))
        replies.Activity.model_validate(lives.ask(compute, "GET", "/v1/activity"))
    replies.Fenced.model_validate(lives.ask(safekeeper, "POST", f"{LOG}/fence", {"term": 2, "writer": "writer-1"}))

"""Each verb on both targets: a directory without processes, and an API server in memory. The test plays the operator."""

import json
import os
import re
from collections.abc import Callable
from contextlib import nullcontext
from typing import cast

import pytest

from control_plane.clusters import demo
from control_plane.scenes import ready, status_of, until
from lakebase_operator import naming
from lakebase_operator.api.maintenance import NOW
from lakebase_operator.api.pooler import RECONNECTED
from lakebase_operator.cli import commands_and_options
from lakebase_operator.cli.kubernetes.target import KubernetesTarget
from lakebase_operator.cli.local.declare import declare
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.parsing import Program, Verb
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.users import OtherLogins, find_user
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.postgres.connection import DATABASES
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.user_messages import CommandFailed
from lakebase_testing.verb_plays import (
    play_available_branch,
    play_backups,
    play_branch,
    play_drill,
    play_export,
    play_failover,
    play_handover,
    play_history,
    play_log,
    play_mirror,
    play_orphans,
    play_pooler,
    play_restart,
    play_restore,
    play_revival,
    play_standby,
    play_upgrade,
    record,
    redeclare,
)
from lakebase_testing.verb_scene import MADE, MANIFEST, SECRETS, SHARD, SHOP, STORE, Scene

WAITING = Request("earlier", RequestKind.SWITCHOVER)


def test_switchover_reports_its_own_record(scene: Scene) -> None:
    """Another request may have been handled before the command looks again. An older operator names no request."""
    later = record("Forced", "later", "demo-2")
    scene.operator = lambda asked: {"lastRequest": "later", "failovers": [later, record("Switchover", asked)]}
    assert "demo-1" in scene.type("switchover")
    scene.write(lastRequest=scene.request().id)
    assert "demo-2 failed to take over" in scene.type("switchover", "--to demo-2")

    scene.write(lastRequest=scene.request().id)
    scene.operator = lambda asked: {"lastRequest": asked, "failovers": [record("Switchover")]}
    assert "demo-1" in scene.type("switchover", "--to demo-1")


def test_a_refused_switchover_fails_although_it_woke_the_lakebase(scene: Scene) -> None:
    """Regression: the plugin took the record of the wake for its success."""
    scene.operator = lambda asked: {"lastRequest": asked, "failovers": [record("Wake")]}
    assert "in the event RequestRefused" in scene.type("switchover", expected=1)

    scene.operator = lambda asked: {"lastRequest": asked, "refusal": {"request": asked, "problem": "no replicas"}}
    assert "the request was refused: switchover: no replicas" in scene.type("switchover", expected=1)


@pytest.mark.long
def test_only_a_failover_replaces_a_pending_request(scene: Scene) -> None:
    """Regression: a backup erased a switchover that waited for its replica."""
    scene.request(WAITING)

    for verb, rest in (("backup", ""), ("restore", "--to 0/30"), ("switchover", "")):
        assert "an earlier switchover is still pending" in scene.type(verb, rest, 1)
    with scene.target() as target:
        assert not target.swap_request(None, Request("late", RequestKind.BACKUP))
    assert scene.request() == WAITING

    scene.operator = lambda asked: {"lastRequest": asked, "failovers": [record("Forced", asked)]}
    assert "is the primary now" in scene.type("failover", "--force")


def test_a_replaced_switchover_says_so(scene: Scene) -> None:
    """Regression: after two minutes it claimed to be still asked for."""
    scene.operator = lambda _: {"lastRequest": scene.request(Request("other", RequestKind.FAILOVER)).id}

    assert "another command replaced this request" in scene.type("switchover", expected=1)


@pytest.mark.long
def test_a_switchover_that_has_begun_is_not_replaced_by_the_next_request(scene: Scene) -> None:
    """An older operator names a request only in `lastRequest`. The advice to try again would cause a second switchover."""
    world = ready()
    world.request = Request("r", RequestKind.SWITCHOVER)
    until(world, lambda: status_of(world).failover is not None)
    running = status_of(world).model_dump(by_alias=True)["failover"] | {"request": ""}

    def operator(asked: str) -> Object:
        scene.request(Request("next", RequestKind.BACKUP))
        return (
            {"lastRequest": asked, "failover": running} if scene.seconds < 9 else {"failovers": [record("Switchover")]}
        )

    scene.operator = operator
    assert "demo-1" in scene.type("switchover")


def test_a_refused_backup_gives_the_reason(scene: Scene) -> None:
    """It does not wait for a run that never comes."""
    scene.operator = lambda asked: {"refusal": {"request": asked, "problem": "no duration"}}

    assert "the backup was refused: no duration" in scene.type("backup", expected=1)


@pytest.mark.parametrize("scene", ["local"], indirect=True)
def test_logs_follow_no_link_and_print_no_control_character(scene: Scene) -> None:
    """A branch's superuser decides what is in its data directory."""
    files = [scene.directory.volume(f"demo-{number}") / "data" / "postgres.log" for number in range(4)]
    for number, file in enumerate(files):
        file.parent.mkdir(parents=True)
        scene.directory.member(f"demo-{number}").mkdir()
        scene.directory.log(f"demo-{number}").touch()
    files[0].write_text("a\x1b[2J\n")
    files[1].symlink_to(files[0])
    os.mkfifo(files[2])
    files[3].parent.rmdir()
    files[3].parent.symlink_to(files[0].parent)

    assert scene.type("logs") == "demo-0  a?[2J\n"


@pytest.mark.long
def test_cancel_withdraws_only_what_has_not_begun(scene: Scene) -> None:
    """A switchover to a replica that never answers would otherwise keep restores and backups out."""
    scene.request(WAITING)
    assert "the operator has not confirmed" in scene.type("cancel")
    # Regression: a preview took its place, which halts the local operator of the first release.
    assert (scene.request().kind, scene.request().mistake) == (RequestKind.SWITCHOVER, "the switchover was withdrawn")
    scene.request(WAITING)
    scene.operator = lambda asked: {"lastRequest": asked}
    assert scene.type("cancel") == "the switchover is withdrawn\n"
    assert scene.type("cancel") == "no request is pending\n"

    scene.request(WAITING)
    scene.operator = lambda _: {"lastRequest": WAITING.id}
    assert "already begun" in scene.type("cancel", expected=1)


def test_restart_returns_once_it_is_set_for_the_window(scene: Scene) -> None:
    """The window may be days away."""
    waits: Object = {"waiting": ["a restart"], "waitsFor": "the window", "until": MADE}
    scene.operator = lambda asked: {"lastRequest": asked, "maintenance": {"requested": asked, **waits}}

    shown = scene.type("restart")

    assert re.search(r"a restart waits for the window\. `.*restart.* --now` does not wait", shown)
    assert (scene.request().kind, scene.request().to, scene.seconds) == (RequestKind.RESTART, "", 1)


@pytest.mark.long
def test_cancel_withdraws_a_restart_that_waits_for_the_window(scene: Scene) -> None:
    """The operator has taken up that request long ago, so this needs another. A second `cancel` must not withdraw the first."""
    waits: Object = {"maintenance": {"requested": "earlier"}}
    scene.write(**waits)
    assert "has not taken up the cancellation" in scene.type("cancel", expected=1)

    scene.operator = lambda asked: {"lastRequest": asked}
    assert scene.type("cancel") == "the restart is withdrawn\n"
    assert scene.request().kind is RequestKind.CANCEL_RESTART

    scene.write(lastRequest=scene.request().id, **waits)
    scene.operator = lambda asked: {"lastRequest": asked, "refusal": {"request": asked, "problem": "too late"}}
    assert "was not cancelled: too late" in scene.type("cancel", expected=1)


def test_restart_now_waits_for_the_last_member(scene: Scene) -> None:
    """The operator takes the request long before that."""
    play_restart(scene)

    assert "demo has restarted" in scene.type("restart", "--now")
    assert (scene.request().to, scene.seconds) == (NOW, 3)


def test_fence_and_reshard_change_only_their_field(scene: Scene) -> None:
    """The other settings of the page servers stay."""
    scene.operator = lambda _: {"conditions": [{"type": "Fenced", "status": "True", "reason": "MajorityFenced"}]}
    assert scene.type("fence").startswith("fenced: no client can write")
    scene.write(shards=[SHARD])
    assert scene.type("reshard", "1") == "1 page server serves\n"

    servers = MANIFEST.spec.page_servers.model_copy(update={"shards": 1})
    with scene.target() as target:
        assert (target.declared_spec().fenced, target.declared_spec().page_servers) == (True, servers)


def test_reshard_says_what_it_waited_for(scene: Scene) -> None:
    """The change goes on after --timeout."""
    scene.operator = lambda _: {"declaredShards": 3, "waiting": ["for a node"]}
    scene.pause()

    assert "but resharding continues in the background: for a node" in scene.type("reshard", "3 --timeout 2", 1)


def test_branches_are_created_extended_listed_and_deleted(scene: Scene) -> None:
    """On one machine, a deletion is done when the operator has removed the files."""
    assert "branch dev is ready" in scene.type("branch create", "dev")
    assert "branch dev never expires" in scene.type("branch extend", "dev never")
    scene.write(branches=[{"name": "dev", "branch": "b", "state": "Made"}])
    assert [row["name"] for row in json.loads(scene.type("branch list", "--json"))] == ["dev"]
    assert "branch dev is deleted" in scene.type("branch delete", "dev")
    assert "demo has no branch dev" in scene.type("branch delete", "dev", 1)


def test_restore_shows_the_answer_to_its_preview(scene: Scene) -> None:
    """Without a terminal and --yes, it stops there."""
    answer = {"branch": "present", "lsn": "0/30", "newestLsn": "0/40"}
    scene.operator = lambda asked: {"restoreAnswer": {"request": asked, **answer}}

    assert "demo goes back to LSN 0/30" in scene.type("restore", "--to 0/30", 1)


def test_backup_waits_for_its_turn_and_reports_the_run(scene: Scene) -> None:
    """`list` needs neither the store's URL nor the UUID."""
    scene.request(WAITING)
    failed = {**STORE, "backups": {"ended": 1, "problem": "denied"}}
    scene.operator = lambda asked: {"lastRequest": asked, "backup": STORE if asked == WAITING.id else failed}

    assert "the backup failed: denied" in scene.type("backup create", "--keep 30d", 1)
    assert scene.request().to == "30d"
    assert "backup list --from=s3://other/backups --of=c" in scene.type("backup list")


@pytest.mark.parametrize("timeout", ["1", "600"])
@pytest.mark.long
def test_an_unanswered_backup_is_withdrawn(scene: Scene, timeout: str) -> None:
    """Regression: the request stayed, and kept switchovers and restores out."""
    assert "so it was cancelled" in scene.type("backup", f"--timeout {timeout}", 1)
    assert scene.type("cancel") == "no request is pending\n"


def test_a_failover_replaces_an_unreadable_request(scene: Scene) -> None:
    """Regression: on one machine, where such a request halts the operator, the command failed on it, too."""
    scene.directory.request.replace(0, {"kind": "newer"})
    annotations = {naming.ANNOTATION_REQUEST: '{"kind": "newer"}'}
    scene.api.write(f"{SHOP}/lakebaseclusters/demo", {"metadata": {"annotations": annotations}})
    scene.operator = lambda asked: {"lastRequest": asked, "failovers": [record("Forced", asked)]}

    assert "is the primary now" in scene.type("failover", "--force")


@pytest.mark.parametrize("scene", ["local"], indirect=True)
def test_psql_has_the_password_of_the_role_that_is_named(scene: Scene) -> None:
    """Regression: it tried the owner's password for every role."""
    (scene.directory.secrets / "roles").mkdir()
    (scene.directory.secrets / "roles" / "till").write_text("a/b\n")

    for option in ("--user clerk", "-Uclerk", "--username=clerk"):
        assert re.fullmatch("PGDATABASE=shop PGPASSWORD=a/b .* --username clerk\n", scene.type("psql", option))
    assert re.fullmatch("PGDATABASE=app /.* --username other\n", scene.type("psql", "-U other"))


@pytest.mark.parametrize("scene", ["local"], indirect=True)
def test_psql_explains_that_a_declared_role_has_no_password_yet(scene: Scene) -> None:
    """Regression: psql was started without one, and reported only that the login failed."""
    assert "has no password yet" in scene.type("psql", "--user clerk", 1)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"maxLossMs": 0}, "raised or removed"),
        ({"maxLossMs": 20_000}, "raised or removed"),
        ({"hasGap": True}, "got a gap"),
        ({"isEchoed": False}, "stopped answering"),
        ({"sealedBy": "other", "isProvisional": True}, "another standby was promoted"),
        ({"maxLossMs": 5000}, "last promised maxLoss: 5s"),
    ],
)
def test_promote_stops_if_the_bound_gets_worse_while_it_asks(scene: Scene, change: Object, words: str) -> None:
    """The question may be open for hours."""
    reach: Object = {"completeMs": 2000, "maxLossMs": 10_000, "isEchoed": True}
    play_standby(scene, reach=reach)

    def confirm(_person: Person, _question: str) -> None:
        play_standby(scene, reach=reach | change)

    scene.monkeypatch.setattr(Person, "confirm", confirm)
    is_worse = "promised" not in words

    assert words in scene.type("promote", "", int(is_worse))
    assert (scene.request().kind is RequestKind.LOOK) is is_worse


@pytest.mark.parametrize(
    ("reach", "may_run"),
    [
        ({}, True),
        ({"maxLossMs": 5000, "isEchoed": None}, True),
        ({"isEnded": True, "isEchoed": False}, True),
        ({"maxLossMs": 5000}, False),
        ({"isEnded": True}, False),
    ],
)
def test_promote_asks_for_consent_to_two_writers_if_the_source_may_go_on(
    scene: Scene, reach: Object, may_run: bool
) -> None:
    """Regression: the question said only that the source would stop."""
    play_standby(scene, reach={"completeMs": 2000, "isEchoed": True} | reach)
    questions: list[str] = []

    def confirm(_person: Person, question: str) -> None:
        questions.append(question)

    scene.monkeypatch.setattr(Person, "confirm", confirm)

    scene.type("promote", "")

    assert ["both sides accept writes" in it for it in questions] == [may_run]


@pytest.mark.parametrize("is_echoed", [True, False, None])
def test_promote_claims_the_bound_only_if_the_source_has_answered_a_probe(scene: Scene, is_echoed: bool | None) -> None:
    """Regression: it claimed the bound for a replica of the source's bucket, whose seal the source never sees."""
    play_standby(scene, reach={"completeMs": 2000, "maxLossMs": 5000, "isEchoed": is_echoed})

    said = scene.type("promote", "--yes")

    claims = ["at most 5s of commits are lost" in said, "so the source has stopped committing" in said]
    assert claims == [bool(is_echoed)] * 2
    assert ("it is not known whether the source has stopped" in said) is not bool(is_echoed)


@pytest.mark.parametrize("is_declared_here", [True, False])
def test_promote_claims_no_bound_if_the_source_may_commit_asynchronously(scene: Scene, is_declared_here: bool) -> None:
    """An earlier release accepted `maxLoss` with `synchronous_commit: off`, and such a source goes on committing."""
    differences = (
        [] if is_declared_here else ["they differ in parameter synchronous_commit (which only the source declares)"]
    )
    play_standby(
        scene, reach={"completeMs": 2000, "maxLossMs": 5000, "isEchoed": True}, manifestDifferences=differences
    )
    if is_declared_here:
        redeclare(scene, standby={"from": "s3://west/demo"}, postgres={"parameters": {"synchronous_commit": "off"}})

    said = scene.type("promote", "--yes")

    assert "at most 5s" not in said
    assert "it is not known whether the source has stopped" in said


@pytest.mark.parametrize("option", ["--dry-run", "--yes"])
@pytest.mark.parametrize(
    ("fault", "words"), [({"missing": 5}, "--before-missing"), ({"obstacle": "access denied"}, "access denied")]
)
def test_dry_run_fails_wherever_promote_does(scene: Scene, option: str, fault: Object, words: str) -> None:
    """Regression: it passed, and the real command failed, in one case after it had sealed the stream."""
    play_standby(scene, reach={"completeMs": 2000} | fault)

    assert re.search(f"nothing was changed.*{words}", scene.type("promote", option, 1))
    assert scene.request().kind is RequestKind.LOOK


def test_promote_does_not_take_its_own_seal_for_that_of_another_standby(scene: Scene) -> None:
    """Regression: it did after the seal's job had died."""
    play_standby(scene, cluster="own", promotion="own", reach={"sealedBy": "own", "maxLossMs": 10_000})
    assert "an earlier promotion continues" in scene.type("promote", "--yes", 1)


def test_promote_says_the_same_of_a_failed_promotion_each_time(scene: Scene) -> None:
    """Regression: the second time, it said that the standby was promoted already."""
    play_standby(scene, manifestDifferences=["they differ in role bob: it is kept"])
    look = scene.operator
    failed = {"type": "Degraded", "status": "True", "reason": "ImportFailed", "message": "cause\nrevive\nrestore"}
    sealed: Object = {"phase": "Bootstrapping", "standby": {"source": "s3://west/demo", "seal": "sealed"}}
    scene.operator = lambda asked: (
        look(asked) | (sealed | {"conditions": [failed]} if scene.request().kind is RequestKind.PROMOTE else {})
    )

    first, second = scene.type("promote", "--yes", 1), scene.type("promote", "--yes", 1)

    assert "the two manifests differ in role bob" in first
    for said in (first, second):
        assert re.search("neither side accepts writes.*\n  cause\n  revive\n  restore", said)
    scene.write(**sealed, conditions=[])
    assert "an earlier promotion continues" in scene.type("promote", "--yes", 1)


def test_a_standby_says_what_it_is(scene: Scene) -> None:
    """Regression: it advised to declare a stream, or to wait for a password."""
    play_standby(scene)
    scene.write(phase="Standby", primary="")

    for verb, rest in (("handover", ""), ("dsn", "--user clerk"), ("psql", "--user clerk")):
        assert re.search("demo is a standby.* at its source.* promote", scene.type(verb, rest, 1))


@pytest.mark.parametrize("is_ended", [False, True])
@pytest.mark.long
def test_promote_says_that_it_waits_for_the_limit(scene: Scene, is_ended: bool) -> None:
    """After a handover it does not wait."""
    reach: Object = {"maxLossMs": 10_000, "isEnded": is_ended}
    play_standby(scene, reach=reach)
    look = scene.operator
    sealing: Object = {"phase": "Standby", "standby": {"source": "s3://west/demo", "promotion": "own", "reach": reach}}
    scene.operator = lambda asked: look(asked) | (sealing if scene.request().kind is RequestKind.PROMOTE else {})

    said = scene.type("promote", "--yes --timeout 5", 1)

    assert ("starting from it" if is_ended else "waiting out the source's maxLoss of 10s") in said


def test_promote_and_handover_name_what_would_not_move(scene: Scene) -> None:
    """Before they ask."""
    play_standby(scene, comparedMs=3400, loginProblem="no password is stored here for clerk")
    assert re.search("for clerk.*the two manifests: not compared", scene.type("promote", "--dry-run"), re.DOTALL)

    branches = [{"name": name, "branch": name, "state": state} for name, state in (("dev", "Made"), ("old", "Expired"))]
    entries = [{"entry": "role ann", "digest": "1"}, {"entry": "role bob", "digest": "1", "problem": "no such group"}]
    play_handover(scene)
    scene.write(stream=STORE, slots=[{"name": "orders"}], branches=branches, entries=entries)
    said = scene.type("handover", "", 1)
    for words in ("unlogged tables are emptied", "new copy: orders\n", "delete demo: dev\n", "apply them: role bob\n"):
        assert words in said


def test_dsn_has_the_password_and_the_database_of_a_role(scene: Scene) -> None:
    """Without --user, those of the application user."""
    (scene.directory.secrets / "roles").mkdir()
    (scene.directory.secrets / "roles" / "till").write_text("a/b\n")
    scene.api.write(f"{SECRETS}/till", {"metadata": {}, "stringData": {"password": "a/b"}})

    clerk = json.loads(scene.type("dsn", "--user clerk --json"))

    assert clerk["host"] == ("127.0.0.1" if scene.is_local else "demo-rw.shop")
    assert clerk["uri"] == f"postgresql://clerk:a%2Fb@{clerk['host']}:{clerk['port']}/shop"
    assert scene.type("dsn") == f"postgresql://app:secret@{clerk['host']}:{clerk['port']}/app\n"
    with pytest.raises(CommandFailed, match="not applied to a branch"):
        find_user(MANIFEST.spec, "clerk", is_branch=True)
    assert "one of app, clerk" in scene.type("dsn", "--user postgres", 1)


def test_dsn_says_where_the_login_of_a_tenant_is(scene: Scene) -> None:
    """Regression: it advised to declare the role, which would clash with the Database."""
    file = scene.directory.secrets / "databases" / "orders.json"
    file.parent.mkdir()
    file.write_text('{"dbname": "orders", "password": "x"}')
    scene.write(entries=[{"entry": "Database team-a/orders"}])

    place = str(file) if scene.is_local else "the Secret orders-database of the namespace team-a"
    assert place in scene.type("dsn", "--user orders", 1)
    assert "add a role" in scene.type("dsn", "--user other", 1)


def test_a_role_with_a_certificate_is_not_advised_to_get_a_password() -> None:
    """A manifest with both is refused."""
    spec = demo(roles=[{"name": "my_shop", "login": True, "clientCertificate": True}]).spec

    with pytest.raises(CommandFailed, match=r"client certificate, which is in <my\.shop>"):
        find_user(spec, "my_shop", is_branch=False, others=OtherLogins("<{}>".format, lambda _: ""))


def test_status_and_psql_find_the_primary(scene: Scene) -> None:
    """psql gets the words that the verb does not know."""
    assert json.loads(scene.type("status", "--json"))["primary"] == "demo-0"
    assert re.search("PGDATABASE=app .* -c select 1\n$", scene.type("psql", "-c 'select 1'"))
    # Regression: psql ignored this word, because an option had named the database.
    assert "--dbname" not in scene.type("psql", "shop")


def test_logs_are_merged_by_time(scene: Scene) -> None:
    """A line without a time stays behind the one before it."""
    logs = {
        "demo-0": ["2026-01-01 10:00:01.5 UTC a", "  b", "2026-01-01T10:00:03Z d"],
        "demo-1": ["2026-01-01T10:00:02Z c"],
    }
    script = ["#!/bin/sh"]
    for name, lines in logs.items():
        scene.directory.member(name).mkdir()
        scene.directory.log(name).write_text("\n".join([*lines, ""]))
        script += [f"echo '[pod/{name}/compute] 2026-01-01T10:00:0{'abcd'.index(line[-1])}Z {line}'" for line in lines]
    (scene.directory.root / "kubectl").write_text("\n".join(script))

    assert [line[5] + line[-1] for line in scene.type("logs").splitlines()] == ["0a", "0b", "1c", "0d"]


def test_verbs_that_need_a_member_say_which_is_missing(scene: Scene) -> None:
    """Each would otherwise fail with an error of the connection."""
    scene.write(primary="")
    declare(scene.directory, MANIFEST.model_copy(update={"spec": MANIFEST.spec.model_copy(update={"pooler": None})}))
    cast("Object", scene.api.objects[f"{SHOP}/lakebaseclusters/demo"]["spec"]).pop("pooler")

    assert "there is no primary" in scene.type("orphans", expected=1)
    assert "has no pooler" in scene.type("reconnect", expected=1)
    assert "demo has no data yet" in scene.type("export", "out" if scene.is_local else "--to out", 1)
    assert "demo has no page servers now" in scene.type("history", expected=1)


@pytest.mark.parametrize(
    ("old", "new", "verdict"),
    [
        ("170011", "180006", "No objections"),
        ("170012", "180006", "has no tables yet: PostgreSQL 18.6 cannot upgrade tables from 17.12"),
        ("170012", "180007", "No objections"),
    ],
)
def test_a_rehearsal_without_tables_foresees_their_refusal(scene: Scene, old: str, new: str, verdict: str) -> None:
    """Regression: it had no objections until there was a table. It also printed its branch's URI, with the password."""
    play_upgrade(scene, old, new)

    shown = scene.type("upgrade", "--to 18 --rehearse")

    assert (verdict in shown, "postgresql://" in shown) == (True, False)


@pytest.mark.parametrize(
    ("verb", "play", "options"), [("upgrade", play_upgrade, "--to 18 --yes"), ("handover", play_handover, "--yes")]
)
def test_unlogged_rows_are_given_up_only_on_request(
    scene: Scene, verb: str, play: Callable[[Scene], object], options: str
) -> None:
    """Regression: `--yes` emptied the tables, and the upgrade did not even name them."""
    play(scene)

    def superuser(target: Target) -> object:
        def ask(database: str, query: str) -> str:
            if "relpersistence = 'u'" in query:
                return json.dumps([["r", "public.carts", True], ["r", "public.empty", False]])
            if database == "app":
                return '{"advice": []}'
            return '["app"]' if (target.name, query) == ("demo", DATABASES) else "[]"

        return nullcontext(ask)

    for target in (LocalTarget, KubernetesTarget):
        scene.monkeypatch.setattr(target, "superuser", superuser)

    assert "would lose their contents: public.carts in app. " in scene.type(verb, options, 1)
    named = "lose their rows: public.carts in app, public.empty in app"
    assert named in scene.type(verb, f"{options} --may-empty-unlogged")


FENCED: Object = {"conditions": [{"type": "Fenced", "status": "True", "reason": "MajorityFenced"}]}
SUCCESSES: dict[str, tuple[Callable[[Scene], object], str, str]] = {
    "psql": (Scene.write, "", "PGDATABASE=app"),
    "dsn": (Scene.write, "", "postgresql://app:secret@"),
    "status": (Scene.write, "--json", '"primary": "demo-0"'),
    "logs": (play_log, "", "demo-0 ready"),
    "branch": (play_branch, "", "dev running demo"),
    "branch create": (Scene.write, "dev", "branch dev is ready"),
    "branch list": (play_branch, "--json", '"atMs": 0, "expiresMs": 0, "aloneBytes": 9'),
    "branch extend": (play_branch, "dev 1d", "branch dev expires at"),
    "branch reset": (play_available_branch, "dev", "branch dev is reset"),
    "branch diff": (play_available_branch, "dev", "-CREATE TABLE parent; +CREATE TABLE own;"),
    "branch delete": (play_branch, "dev", "branch dev is deleted"),
    "history": (play_history, "--json", '"atMs": 2000, "lsn": "0/20", "transaction": null, "what": "restore point a"'),
    "restore": (play_restore, "--to 0/30 --yes", "demo is restored to LSN 0/30"),
    "upgrade": (play_upgrade, "--to 18 --yes", "demo runs PostgreSQL 18. Writes were blocked for 7.0 s."),
    "backup": (play_backups, "", "backup 7 of 1970-01-01 00:00:02 UTC"),
    "backup create": (play_backups, "", "backup 7 of 1970-01-01 00:00:02 UTC"),
    "backup list": (
        play_backups,
        "--json",
        '[ { "number": 7, "atMs": 2000, "lsn": "0/30", "newestCommit": "", "bytes": 9,',
    ),
    "lakehouse": (play_mirror, "", "SELECT * FROM iceberg_scan('s3://lake/it''s')"),
    "lakehouse sync": (play_mirror, "--json", '"table": "public.t\\u001b", "state": "current"'),
    "lakehouse verify": (play_mirror, "", "public.t?: equal, 1,000 rows"),
    "export": (play_export, "", "--cluster=c --branch=present|was exported to the PersistentVolumeClaim out"),
    "switchover": (play_failover, "", "demo-1 is the primary now, in place of demo-0"),
    "failover": (play_failover, "--force", "demo-1 is the primary now, in place of demo-0"),
    "restart": (play_restart, "", "demo has restarted"),
    "cancel": (lambda scene: scene.request(WAITING), "", "the switchover is withdrawn"),
    "promote": (play_standby, "--yes", "every commit from before 1970-01-01T00:00:02Z (1.4 s ago)"),
    "handover": (play_handover, "--yes", "the stream has every commit"),
    "revive": (play_revival, "--yes", "revived: demo goes on"),
    "fence": (lambda scene: scene.write(**FENCED), "", "fenced: no client can write"),
    "drill": (play_drill, "--seconds 1", "conditional writes: honoured acknowledged commits lost: 0 of"),
    "reshard": (lambda scene: scene.write(shards=[SHARD]), "1", "1 page server serves"),
    "reconnect": (play_pooler, "", f"{naming.pooler('demo', 0)} {RECONNECTED}"),
    "orphans": (play_orphans, "--json", '[ { "database": "app", "file": 7, "bytes": 16384 } ]'),
}
"""By verb: what the test plays, the arguments, and a part of the output (`LOCAL|KUBERNETES` where they differ)."""


@pytest.mark.parametrize("verb", SUCCESSES)
def test_each_verb_succeeds(scene: Scene, verb: str) -> None:
    """The integration tests and the scenarios run them with real members."""
    play, rest, expected = SUCCESSES[verb]
    play(scene)
    if verb == "export":
        rest = "out" if scene.is_local else "--to out --size 1Gi"

    assert expected.split("|")[0 if scene.is_local else -1] in " ".join(scene.type(verb, rest).split())


def test_undoing_needs_a_moment_that_the_history_has(scene: Scene) -> None:
    """No branch is made otherwise."""
    play_history(scene)

    assert "the history has no commit of transaction 7" in scene.type("revert", "7", expected=1)
    assert "the history has no commit of transaction 7" in scene.type("psql", "--before 7", expected=1)
    assert "\nNo rows were changed." in scene.type("revert", "7", expected=1)
    assert "--at MOMENT\nNo existing data was changed." in scene.type("recover", "--table t", expected=1)


def test_no_verb_lacks_its_success() -> None:
    """A new verb needs a row in SUCCESSES, or a place among those of one platform."""

    def verbs(program: Program) -> set[str]:
        found = {name: verb.forms for name, verb in program.commands.items() if isinstance(verb, Verb)}
        return {*found, *(f"{name} {form}" for name, forms in found.items() for form in forms)} - {"completion"}

    # These two are conversations with real servers: see `test_undo*.py` of the integration tests and the scenarios.
    shared = {*SUCCESSES, "revert", "recover"}
    assert verbs(commands_and_options.lakebase()) - {"up", "down", "list", "ui", "kill", "freeze"} == shared
    assert verbs(commands_and_options.plugin()) - {"report", "render"} == shared

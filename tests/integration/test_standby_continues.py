"""A planned move after random changes by SQL and by manifest. `pg_dumpall` judges whether the standby continues its source."""

import random
import re
import shutil
from pathlib import Path

import pytest

from lakebase_testing.local import LocalLakebase
from lakebase_testing.random_changes import PARAMETERS, Declared, change_by_sql, dump_all, run_sql
from lakebase_testing.regions import streaming_to

_SECRET = "s3cr3t-of-the-source"
_SETTINGS = f"""
SELECT 'parameter ' || name, setting FROM pg_settings WHERE name IN {PARAMETERS}
UNION ALL SELECT 'postgres.hba', string_agg(user_name::text, '') FROM pg_hba_file_rules WHERE auth_method = 'reject'
"""


@pytest.mark.promise("A planned move changes nothing that its commands have not named before the seal")
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 14))])
def test_both_sides_have_equal_dumps_but_for_what_the_commands_have_named(seed: int, tmp_path: Path) -> None:
    """The standby has an early copy of the manifest, with changes of its own, and gets the current one after the move.

    Regression: the promotion carried out all entries again. It dropped a database that was created after its `ensure: absent`,
    unlocked a role, and said that nothing was lost.
    """
    draw, url = random.Random(seed), tmp_path.as_uri()
    with LocalLakebase(up=False) as east, LocalLakebase(up=False) as west:
        current = Declared().changed(draw, 5)
        current.roles["old intern"], current.databases["live"] = {"login": True}, {"ensure": "absent"}
        current.parameters["my.token"] = _SECRET
        stale = current.changed(draw, 2)
        stale.parameters["my.token"] = "another"
        east.change(backup=streaming_to(url))
        for _ in range(3):
            current = current.changed(draw, 3)
            current.write(east)
            east.up()
            change_by_sql(east, draw, 8)
        run_sql(east, "postgres", "CREATE DATABASE live", 'ALTER ROLE "old intern" NOLOGIN')
        run_sql(east, "live", "CREATE TABLE t AS SELECT 1", "CREATE UNLOGGED TABLE cache AS SELECT 1")
        east.wait_status("the stream", lambda status: status.holds("Streaming"))
        stale.write(west)
        west.change(standby={"from": url, "prove": "never"})
        west.up()
        shutil.copytree(east.directory.secrets, west.directory.secrets, dirs_exist_ok=True)
        before, settings = dump_all(east), run_sql(east, "postgres", _SETTINGS)

        refused = east.command("handover", "--yes", check=False)
        assert re.search("nothing was changed.*public.cache in live", refused.stderr), refused
        assert "public.cache in live" in east.command("export", str(tmp_path / "exported")).stderr
        handed_over = east.command("handover", "--yes", "--may-empty-unlogged").stdout
        rehearsed, shown = (west.command("promote", "--dry-run").stdout, west.command("status", check=False).stdout)
        announced = west.command("promote", "--yes").stdout.partition("promoted: ")[0]

        after = dump_all(west)
        assert before.keys() == after.keys()
        named = {
            key for key in before if re.search(rf"unlogged .*[ :]{re.escape(key)}(,|$)", handed_over, re.MULTILINE)
        }
        assert "public.cache in live" in named
        assert {key: after[key] for key in after.keys() - named} == {key: before[key] for key in before.keys() - named}
        other_settings = {str(name) for name, _ in set(run_sql(west, "postgres", _SETTINGS)) - set(settings)}
        for said in (rehearsed, " ".join(shown.split()), announced):
            for name in (*other_settings, "parameter my.token", *current.differing_entries(stale)):
                assert re.search(f"differ in [^:]*{name}", said), said
            assert not re.search(f"old intern|database live|{_SECRET}", said)
        [outline] = tmp_path.glob("*/outlines/" + "?" * 16)
        assert _SECRET not in outline.read_text()

        current.write(west)
        west.up(check=False)
        assert west.settled().holds("Ready")
        assert _without_passwords(dump_all(west)) == _without_passwords(after)


def _without_passwords(dump: dict[str, str]) -> dict[str, str]:
    """A role that gets a `passwordSecret` after the move gets that password."""
    return dump | {"roles": re.sub(r" PASSWORD '[^']*'", "", dump["roles"])}

"""The stream that a manifest declares, and a second region that takes over, with real processes. Directories are the regions."""

import re
import subprocess
import time
import uuid
from pathlib import Path

import psycopg
import pytest

from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.local import LocalLakebase
from lakebase_testing.waiting import wait_for


def test_stream_has_the_commits_after_the_backup_and_its_seal_fences_the_lakebase(tmp_path: Path) -> None:
    """Its last commits stay readable in a branch."""
    url = f"file://{tmp_path}/backups"
    with LocalLakebase(up=False, replicas=0) as east:
        east.change(backup={"to": {"url": url}, "schedule": "0 0 29 2 *", "prove": "never", "stream": True})
        east.up()
        east.wait_status("the stream", lambda status: status.holds("Streaming"))
        dsn = east.dsn()
        with east.connect() as connection:
            create_table(connection)
        with Inserters(lambda: dsn) as inserters:
            wait_for("100 ids", lambda: inserters.count() >= 100)
            assert re.search(r"stream +file://\S+ is \d\.\d s behind", east.command("status").stdout)
            subprocess.run(
                ["lakebase", "backup", "stream", "seal", f"--from={url}", f"--by={uuid.uuid4()}"], check=True
            )
            east.wait_status("the fence", lambda status: status.holds("Fenced"))
        assert "A standby has taken over" in east.command("status", check=False).stdout
        assert "has taken over" in east.command("fence", "--release", check=False).stderr
        began = time.monotonic()
        with pytest.raises(psycopg.OperationalError):
            psycopg.connect(dsn)
        assert time.monotonic() - began < 5
        with east.branch("last").connect() as connection:
            assert inserters.ids() <= stored_ids(connection)

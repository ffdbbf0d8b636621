"""Settings that a running PostgreSQL can reload: the agent takes them from its configuration file."""

import pytest

from lakebase_testing.cluster import LocalCluster
from lakebase_testing.postgres import Connection, value
from lakebase_testing.waiting import wait_for


def wait_shown(connection: Connection, name: str, expected: str) -> None:
    """Waits until the session has this value."""
    wait_for(f"{name} of {expected}", lambda: value(connection, f"show {name}") == expected)


@pytest.mark.promise("A wrong setting is left out and named in the status, and the others take effect")
def test_a_wrong_setting_stops_neither_a_start_nor_the_others(cluster: LocalCluster) -> None:
    """PostgreSQL itself does not start with a wrong value in its file, and a running one ignores the whole file for one unknown
    name.
    """
    cluster.expect_log("PostgreSQL does not accept a setting")
    writer = cluster.new_writer()
    writer.change_settings({"work_mem": "lots", "wrok_mem": "11MB", "maintenance_work_mem": "70MB"})
    writer.start()
    cluster.grant(writer)
    writer.wait_running()
    with writer.connect() as connection:
        assert value(connection, "show maintenance_work_mem") == "70MB"
        assert writer.status()["refused_settings"] == {
            "work_mem": 'invalid value for parameter "work_mem": "lots"',
            "wrok_mem": 'unrecognized configuration parameter "wrok_mem"',
        }

        writer.change_settings({"work_mem": "11MB"})

        wait_shown(connection, "work_mem", "11MB")
        # The status follows the reload.
        wait_for("the settings in the status", lambda: writer.status()["followed_settings"] == {"work_mem": "11MB"})
        assert writer.status()["refused_settings"] == {}


def test_settings_that_could_not_be_written_are_written_later(cluster: LocalCluster) -> None:
    """The agent must retry by itself: its configuration file does not change again."""
    cluster.expect_log("PostgreSQL does not have its changed settings yet")
    writer = cluster.start_writer()
    in_the_way = writer.pgdata / "lakebase.new"
    in_the_way.mkdir()
    writer.change_settings({"work_mem": "11MB"})
    wait_for("the reason", lambda: "does not have its changed settings yet" in writer.process.log_text())

    in_the_way.rmdir()

    with writer.connect() as connection:
        wait_shown(connection, "work_mem", "11MB")


@pytest.mark.promise("Settings that need no restart take effect in open sessions")
def test_settings_change_under_open_sessions(cluster: LocalCluster) -> None:
    """Changes apply to a primary and a replica, and so does the return to the default. Settings that the engine depends on stay
    the same, even after `ALTER SYSTEM` by a superuser.
    """
    computes = [cluster.start_writer(), cluster.start_replica()]
    with computes[0].connect() as primary, computes[1].connect() as replica:
        primary.execute("alter system set fsync = off")
        for settings, expected in (({"work_mem": "11MB", "log_line_prefix": "it's %m "}, "11MB"), ({}, "4MB")):
            for compute in computes:
                compute.change_settings(settings)
            for connection in (primary, replica):
                wait_shown(connection, "work_mem", expected)
                assert value(connection, "show fsync") == "on"

"""Checks whether PostgreSQL still accepts a stored password, which ALTER ROLE may have changed."""

import os
import socket
import subprocess

from lakebase_operator.naming import MANAGER
from lakebase_operator.postgres.login import Login
from lakebase_operator.proxy.startup_packet import PROBE

_CONNECT_SECONDS = 5
_PROBE_SECONDS = 1.0
_REPLY_BYTES_MAX = 4096


def refusal(login: Login, psql: str) -> str:
    """Returns PostgreSQL's message if it rejects the login; empty if it accepts the login or is unreachable."""
    if not is_serving(login.host, login.port):
        return ""
    # psql is done sooner than psycopg is imported. The user's PG variables could lead it to another server.
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
    variables |= {"PGHOST": login.host, "PGPORT": str(login.port), "PGDATABASE": login.dbname, "PGUSER": login.user}
    variables |= {"PGPASSWORD": login.password, "PGCONNECT_TIMEOUT": str(_CONNECT_SECONDS), "PGAPPNAME": MANAGER}
    tried = subprocess.run([psql, "-Xw"], env=variables, input="", capture_output=True, errors="replace", check=False)
    return tried.stderr.rpartition("FATAL:")[2].strip() if "FATAL:" in tried.stderr else ""


def is_serving(host: str, port: int) -> bool:
    """The check of `probe.py` for commands: loading asyncio would take a quarter of the time of `dsn`."""
    try:
        with socket.create_connection((host, port), _PROBE_SECONDS) as connection:
            connection.sendall(PROBE)
            reply = connection.recv(_REPLY_BYTES_MAX)
    except OSError:
        return False
    return bool(reply) and b"\0C57P03\0" not in reply

"""Stops the writes of one database, so that it opens again by itself unless the move is committed.

The server does that, not this command, which may be killed. One session, the holder, has an advisory lock. A second one, the
guard, closes the database and waits for that lock: it gets it when the holder ends, or ends the holder at the deadline. It then
opens the database again, unless the holder has committed the move by setting the connection limit to 0.
"""

import time
from collections.abc import Callable, Generator
from contextlib import contextmanager

from lakebase_operator.cli.verbs.migrate.dumps import DUMP_APPLICATION
from lakebase_operator.cli.verbs.migrate.roles import READ_ONLY
from lakebase_operator.postgres.psql import APPLICATION, Database, Session, identifier, literal, shown
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed, names_text

_POLL_SECONDS = 0.01
_END_SECONDS = 10


class Holder:
    """The session that may pause a database, from another database of its server. Only one exists at a time."""

    def __init__(self, shell: PrimaryShell, maintenance: Database, database: str, session: Session) -> None:
        self._shell, self._maintenance, self.session = shell, maintenance, session
        self._name, self._database = database, identifier(database)
        self._row = f"FROM pg_database WHERE datname = {literal(database)}"
        self._lock = f"hashtext('lakebase migrate pause'), hashtext({literal(database)})"
        (*_, self._pid) = session.run(f"SELECT pg_advisory_lock({self._lock}); SELECT pg_backend_pid()")

    def is_committed(self) -> bool:
        """Whether the last change of the database was the commit of a move."""
        return self.session.holds(f"SELECT NOT datallowconn AND datconnlimit = 0 {self._row}")

    def is_retired(self) -> bool:
        """Whether the database admits no ordinary user."""
        return self.session.holds(f"SELECT datconnlimit = 0 {self._row}")

    def allow_connections(self) -> None:
        """Ends a pause whose guard has died with its server. After a move, admits only superusers and subscriptions."""
        if self.session.holds(f"SELECT NOT datallowconn {self._row}"):
            self.session.run(f"ALTER DATABASE {self._database} ALLOW_CONNECTIONS true")

    @contextmanager
    def paused(self, own: Session, seconds: float) -> Generator[None]:
        """Closes the database, and ends all its sessions but `own`. If the block fails, this holder ends."""
        with Session(self._shell, self._maintenance) as guard:
            try:
                guard.send(self._guarding(seconds))
                while self.session.holds(f"SELECT datallowconn {self._row}"):
                    time.sleep(_POLL_SECONDS)
                self._end_sessions(own)
                if prepared := own.texts("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"):
                    raise CommandFailed(
                        f"the transactions {names_text(prepared)} are prepared: commit them, or roll them back"
                    )
                yield
                self._retire()
            except BaseException:
                self.session.close()
                raise
            self.session.deadline = None
            # The guard sees the commit, and ends.
            self.session.run(f"SELECT pg_advisory_unlock({self._lock})")
            guard.deadline = time.monotonic() + _END_SECONDS
            guard.receive()

    def enter(self, database: Database) -> Session:
        """Opens a session in the database after a move, and closes it to others again.

        An ordinary user has to lift the limit for a moment. A command that was killed then has left it lifted.
        """
        with self._lifted():
            own = Session(self._shell, database)
        self.session.run(f"SELECT pg_terminate_backend(pid) {_others(self._name, own)} AND {_MAY_END}")
        return own

    @contextmanager
    def admitting_dump(self, has_ended: Callable[[], bool]) -> Generator[None]:
        """Like `enter`, for a `pg_dump` that the block lets connect."""
        clients = f"{_others(self._name, None)} AND backend_type = 'client backend'"
        dumps = f"SELECT pid {clients} AND application_name = '{DUMP_APPLICATION}'"
        earlier = set(self.session.texts(dumps))
        with self._lifted():
            yield
            # The wait ends at the latest with libpq's connect_timeout.
            while not has_ended() and set(self.session.texts(dumps)) <= earlier:
                time.sleep(_POLL_SECONDS)
        strangers = f"{clients} AND application_name NOT IN ('{APPLICATION}', '{DUMP_APPLICATION}')"
        self.session.run(f"SELECT pg_terminate_backend(pid) {strangers} AND {_MAY_END}")

    def open(self, connection_limit: int, own: Session | None) -> None:
        """Lets clients write. Earlier sessions would stay read-only, so they end."""
        self.session.run(f"""
            BEGIN;
            ALTER DATABASE {self._database} ALLOW_CONNECTIONS true CONNECTION LIMIT {connection_limit};
            ALTER DATABASE {self._database} RESET {READ_ONLY};
            COMMIT;
            SELECT pg_terminate_backend(pid) {_others(self._name, own)} AND {_MAY_END}""")

    @contextmanager
    def _lifted(self) -> Generator[None]:
        self.allow_connections()
        if not self.session.holds("current_setting('is_superuser')::bool"):
            self.session.run(f"ALTER DATABASE {self._database} CONNECTION LIMIT -1")
        try:
            yield
        finally:
            self._retire()

    def _retire(self) -> None:
        self.session.run(f"""
            BEGIN;
            ALTER DATABASE {self._database} CONNECTION LIMIT 0;
            ALTER DATABASE {self._database} SET {READ_ONLY} = on;
            COMMIT""")

    def _guarding(self, seconds: float) -> str:
        body = f"""BEGIN
            ALTER DATABASE {self._database} ALLOW_CONNECTIONS false;
            COMMIT;
            BEGIN
              SET LOCAL lock_timeout = {max(1, round(seconds * 1000))};
              PERFORM pg_advisory_xact_lock({self._lock});
            EXCEPTION WHEN lock_not_available OR query_canceled THEN
              PERFORM pg_terminate_backend({self._pid});
              PERFORM pg_advisory_xact_lock({self._lock});
            END;
            IF (SELECT datconnlimit <> 0 {self._row}) THEN
              ALTER DATABASE {self._database} ALLOW_CONNECTIONS true;
            END IF;
            END"""
        lasting = "SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'client_connection_check_interval'"
        return f"{lasting}; SET lock_timeout = 0; DO {literal(body)}"

    def _end_sessions(self, own: Session) -> None:
        """A session that is just starting is not listed yet, but has a lock on its database. So that is asked first."""
        starting = f"""EXISTS (SELECT FROM pg_locks WHERE locktype = 'object' AND classid = 'pg_database'::regclass
                               AND objid = (SELECT oid {self._row}) AND mode = 'RowExclusiveLock')"""
        others = _others(self._name, own)
        while self.session.holds(starting) | bool(self.session.run(f"SELECT pg_terminate_backend(pid) {others}")):
            time.sleep(_POLL_SECONDS)


_MAY_END = """(current_setting('is_superuser')::bool OR (NOT (SELECT rolsuper FROM pg_roles WHERE oid = usesysid)
  AND (pg_has_role(usesysid, 'USAGE') OR pg_has_role('pg_signal_backend', 'USAGE'))))"""


def lasting_sessions(session: Session, database: str) -> str:
    """Names the users whose sessions this one may not end, with the way out; empty if there is none."""
    users = session.texts(f"SELECT DISTINCT usesysid::regrole {_others(database, None)} AND NOT {_MAY_END}")
    cure = "grant pg_signal_backend to the user in --from, and close the sessions of superusers"
    return (
        f"the migration's user cannot end the sessions of {names_text([shown(it) for it in users])}: {cure}"
        if users
        else ""
    )


def _others(database: str, own: Session | None) -> str:
    """SQL for the sessions that could write. Autovacuum has no user, and the readers of slots must go on."""
    pid = own.run("SELECT pg_backend_pid()")[0] if own is not None else "pg_backend_pid()"
    return f"""FROM pg_stat_activity WHERE datname = {literal(database)} AND usesysid IS NOT NULL AND pid <> {pid}
      AND pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active_pid IS NOT NULL)"""

"""PgBouncer with its package's defaults: only the database, the listening port, the user and given settings differ."""

import shutil
from types import TracebackType
from typing import Self

import psycopg
from psycopg.conninfo import conninfo_to_dict

from lakebase_operator.proxy.find_pgbouncer import find_pgbouncer
from lakebase_testing.environment import give_to_postgres, postgres_owner, scratch
from lakebase_testing.ports import free_port
from lakebase_testing.process import Process
from lakebase_testing.waiting import wait_for


class PgBouncer:
    """A PgBouncer in front of the database of a connection string."""

    def __init__(self, dsn: str, **settings: str) -> None:
        """Raises: PgBouncerMissing; `make setup` provides the program."""
        program = str(find_pgbouncer())
        target, port = conninfo_to_dict(dsn), free_port()
        user, password, database = (str(target[name]) for name in ("user", "password", "dbname"))
        self.dsn = f"postgresql://{user}:{password}@127.0.0.1:{port}/{database}"
        self._directory = scratch("pgbouncer")
        users, configuration = self._directory / "users.txt", self._directory / "pgbouncer.ini"
        users.write_text(f'"{user}" "{password}"\n')
        configuration.write_text(
            f"[databases]\n{database} = host={target['host']} port={target['port']}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_file = {users}\n"
            + "".join(f"{name} = {text}\n" for name, text in settings.items())
        )
        give_to_postgres(self._directory)
        # PgBouncer refuses to run as root.
        log = self._directory / "log"
        self._process = Process("pgbouncer", [program, str(configuration)], log, user=postgres_owner().pw_name)

    def __enter__(self) -> Self:
        self._process.start()
        wait_for("PgBouncer to lead to the database", self._answers)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._process.kill()
        if value is not None:
            print(f"--- pgbouncer\n{self.log()}")
        shutil.rmtree(self._directory)

    def log(self) -> str:
        """Returns PgBouncer's log."""
        return self._process.log.read_text()

    def _answers(self) -> bool:
        try:
            with psycopg.connect(self.dsn) as connection:
                connection.execute("select 1")
        except psycopg.OperationalError:
            return False
        return True

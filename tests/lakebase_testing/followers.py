"""Ordinary followers of the log: pg_receivewal and a stock standby."""

import os
import signal
from collections.abc import Sequence

from lakebase_testing.cluster import LocalCluster, Safekeeper, Writer
from lakebase_testing.environment import environment, give_to_postgres, is_root
from lakebase_testing.postgres import StockServer, quote_conninfo, run_as_postgres
from lakebase_testing.process import Process
from lakebase_testing.waiting import PATIENCE_SECONDS, wait_for
from lakebase_testing.wal import SAFEKEEPER_SEGMENT_BYTES, SafekeeperWal, segment_files


class Receiver:
    """A pg_receivewal that stores the log from its beginning.

    With page servers, use a `slot` and start soon after the first writer: otherwise safekeepers may remove WAL before the
    receiver has it.
    """

    def __init__(self, cluster: LocalCluster, name: str = "receiver", *, slot: bool = False) -> None:
        self._cluster = cluster
        self.directory = cluster.directory / name
        self.directory.mkdir()
        give_to_postgres(self.directory)
        server = f"--dbname={quote_conninfo(cluster.replication_parameters(cluster.follower(name)))}"
        slots = [f"--slot={name}"] if slot else []
        if slot:
            run_as_postgres("pg_receivewal", server, *slots, "--create-slot", "--no-password")
        self.process = cluster.add_process(
            Process(
                name=name,
                command=[
                    str(environment().postgres_bin / "pg_receivewal"),
                    f"--directory={self.directory}",
                    server,
                    *slots,
                    "--synchronous",
                    "--status-interval=1",
                    "--no-password",
                    "--verbose",
                ],
                log=cluster.directory / f"{name}.log",
                user=environment().postgres_user if is_root() else None,
                environment={"HOME": "/nonexistent", "LC_ALL": "C"},
            )
        )

    def start(self) -> None:
        """Starts the receiver; returns when it has chosen its first position. Without stored files, that is the current end of
        the log.
        """
        self.process.start()
        wait_for(f"{self.process.name} to follow", lambda: "starting log streaming" in self.process.log_text())

    def reached(self) -> int:
        """Returns a position that the stored files have reached for certain: the start of the last file."""
        files = segment_files(self.directory, self._cluster.segment_bytes)
        return files[-1].start if files else 0

    def wait_stored(self, end: int, timeout_seconds: float = PATIENCE_SECONDS) -> None:
        """Waits until the last bytes before `end` are stored, and equal to those on the first safekeeper."""
        start = max(end - 8192, end - end % SAFEKEEPER_SEGMENT_BYTES, end - end % self._cluster.segment_bytes)
        expected = SafekeeperWal(self._cluster.safekeepers[0]).read(start, end - start)

        def stored() -> bool:
            for file in segment_files(self.directory, self._cluster.segment_bytes):
                if file.start <= start < file.start + self._cluster.segment_bytes:
                    with file.path.open("rb") as content:
                        content.seek(start - file.start)
                        return content.read(end - start) == expected
            return start == end

        wait_for(f"{self.process.name} to store the end of the log", stored, timeout_seconds)

    def stop(self) -> None:
        """Stops the receiver with SIGINT."""
        if self.process.is_running:
            os.kill(self.process.pid, signal.SIGINT)
            self.process.wait_end()


def standby(
    cluster: LocalCluster, name: str = "standby", safekeepers: Sequence[Safekeeper] = (), *, of: Writer | None = None
) -> StockServer:
    """Describes a stock standby that streams from the safekeepers, or from some of them.

    of: the writer that pg_basebackup copies. Without page servers it is not needed: the log begins in the cluster's base backup.
    """
    directory = cluster.directory / name
    directory.mkdir()
    conninfo = cluster.replication_parameters(cluster.follower(name), *safekeepers)
    backup = cluster.base_backup
    if of is not None:
        backup = give_to_postgres(directory) / "backup"
        options = ("--wal-method=fetch", "--checkpoint=fast", "--no-sync", "--no-manifest")
        run_as_postgres("pg_basebackup", f"--dbname={of.dsn()}", f"--pgdata={backup}", *options)
    server = StockServer.create(directory, backup, primary_conninfo=conninfo)
    cluster.add_process(server.process)
    return server


def wait_replayed(server: StockServer, end: int, timeout_seconds: float = 120) -> None:
    """Waits until the standby has replayed up to `end`."""
    wait_for("the standby to replay the log", lambda: server.replayed() >= end, timeout_seconds)

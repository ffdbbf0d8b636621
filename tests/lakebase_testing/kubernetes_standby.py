"""A stock PostgreSQL on this machine that follows a lakebase on Kubernetes, as the reference for its pages."""

import base64
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Generator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import cast

import yaml

from lakebase_operator.resources.kubernetes.export_pod import DIRECTORY
from lakebase_operator.resources.kubernetes.site import DATA, PORTS
from lakebase_operator.resources.site import Port
from lakebase_testing.block_comparison import compare_blocks, pause_standby
from lakebase_testing.certificates import Credentials
from lakebase_testing.environment import give_to_postgres, scratch
from lakebase_testing.kubernetes import Document, Lakebase, Namespace, client_pod, sql
from lakebase_testing.ports import free_port
from lakebase_testing.postgres import StockServer, format_lsn, parse_lsn

_COPY_SECONDS = 300
# Longer than any test; ends the restarts of a port forward whose test was killed.
_FORWARD_SECONDS_MAX = 3600
_SETTINGS = {
    # A standby needs at least as many as its primary, which has those of examples/cluster.yaml.
    "max_connections": "200",
    # A connection to a node without power stays open and silent.
    "wal_receiver_timeout": "5s",
}


@contextmanager
def stock_standby(lakebase: Lakebase) -> Generator[StockServer]:
    """Begins with a base backup and replays the safekeepers' log, so it owes nothing to later shards."""
    namespace, directory = lakebase.namespace, give_to_postgres(scratch("standby"))
    safekeepers = sorted(lakebase.pods("safekeeper"))
    with ExitStack() as stack:
        ports = [stack.enter_context(_forwarded(namespace, name, PORTS[Port.REPLICATION])) for name in safekeepers]
        source = {
            "host": ",".join(safekeepers),
            "hostaddr": ",".join(["127.0.0.1"] * len(ports)),
            "port": ",".join(map(str, ports)),
            "user": "lakebase",
            **_credentials(namespace, safekeepers[0], directory).libpq(),
        }
        options = ["--pgdata=-", "--format=tar", "--wal-method=fetch", "--checkpoint=fast", "--no-manifest"]
        command = ["pg_basebackup", f"--host={DATA}/run", "--username=postgres", *options]
        backup = _unpack(namespace, lakebase.primary(), command, directory / "backup")
        (backup / "pg_hba.conf").write_text("host all all 127.0.0.1/32 trust\n")
        server = StockServer.create(directory, backup, primary_conninfo=source, settings=_SETTINGS)
        stack.callback(server.stop)
        server.start()
        yield server
    shutil.rmtree(directory)


def compare_with_export(lakebase: Lakebase, standby: StockServer) -> int:
    """Asserts that `kubectl lakebase export` has every block as the standby has it; returns how many were compared."""
    sql(lakebase, "CHECKPOINT")
    kinds = pause_standby(standby, parse_lsn(sql(lakebase, "SELECT pg_current_wal_flush_lsn()").strip()))
    lakebase.command("export", "--to=exported", "--size=1Gi", f"--at={format_lsn(standby.replayed())}")
    pod = client_pod("exported", "sleep infinity")
    spec = cast("Document", pod["spec"])
    spec["volumes"] = [{"name": "exported", "persistentVolumeClaim": {"claimName": "exported"}}]
    cast("list[Document]", spec["containers"])[0]["volumeMounts"] = [{"name": "exported", "mountPath": "/exported"}]
    lakebase.namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(pod))
    lakebase.namespace.kubectl("wait", "pod/exported", "--for=condition=Ready", "--timeout=100s")
    command = ["tar", "--create", f"--directory=/exported/{DIRECTORY}", "."]
    export = _unpack(lakebase.namespace, "exported", command, standby.directory / "export")
    return compare_blocks(export, standby.data, kinds)


@contextmanager
def _forwarded(namespace: Namespace, pod: str, port: int) -> Generator[int]:
    """Yields a port on loopback that leads to a pod's port, with short interruptions.

    After a fault kubectl may end, or accept connections that it never answers, and a WAL receiver waits for those for ever. So
    kubectl is restarted every half minute.
    """
    local = free_port()
    command = ["kubectl", "--namespace", namespace.name, "port-forward", f"pod/{pod}", f"{local}:{port}"]
    loop = f'while [ $SECONDS -lt {_FORWARD_SECONDS_MAX} ]; do timeout --foreground 30 "$@"; sleep 2; done'
    again = ["bash", "-c", loop, "forward", *command]
    with subprocess.Popen(again, stdout=subprocess.DEVNULL, start_new_session=True) as forwarding:
        try:
            yield local
        finally:
            os.killpg(forwarding.pid, signal.SIGKILL)


def _credentials(namespace: Namespace, member: str, directory: Path) -> Credentials:
    """Writes a member's certificate into files that PostgreSQL's user can read."""
    secret = namespace.kubectl("get", "secret", f"{member}-tls", "--output=jsonpath={.data}")
    data = cast("dict[str, str]", json.loads(secret))
    files = [directory / name for name in ("ca.crt", "tls.crt", "tls.key")]
    for file in files:
        file.touch(mode=0o600)
        file.write_bytes(base64.b64decode(data[file.name]))
        give_to_postgres(file)
    return Credentials(member, *files)


def _unpack(namespace: Namespace, pod: str, command: Sequence[str], target: Path) -> Path:
    """Runs a command in a pod that prints a tar archive of a data directory, and unpacks that as `target`."""
    line = ["kubectl", "--namespace", namespace.name, "exec", pod, "--", *command]
    archive = subprocess.run(line, stdout=subprocess.PIPE, check=True, timeout=_COPY_SECONDS).stdout
    target.mkdir(mode=0o700)
    subprocess.run(["tar", "--extract", f"--directory={target}"], input=archive, check=True)
    for path in (target, *target.rglob("*")):
        give_to_postgres(path)
    return target

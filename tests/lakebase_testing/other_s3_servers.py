"""Ceph's gateway and SeaweedFS on loopback: S3 servers with other habits than versitygw. `make soak` installs them."""

import json
import shutil
import subprocess
import textwrap
import uuid
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError

from lakebase_testing.ports import free_port
from lakebase_testing.s3 import SCRIPT, amazons_client
from lakebase_testing.waiting import wait_for

BUCKET = "lakebase"
_KEY, _SECRET = "lakebase", "lakebase-secret"
_START_SECONDS = 240
_WEED = shutil.which("weed") or shutil.which(f"{SCRIPT.parents[1]}/build/tools/seaweedfs/bin/weed")
NAMES = ("ceph", "seaweedfs") if _WEED else ("ceph",)
"""The functions below that can run here. Debian lacks SeaweedFS: set-up takes it from conda-forge if micromamba is installed."""


@contextmanager
def ceph(directory: Path) -> Generator[dict[str, str]]:
    """Runs a monitor, one disk in memory, and the gateway, without versioning; yields the environment of its clients."""
    port, configuration = free_port(), directory / "ceph.conf"
    monitor, identity = f"v2:127.0.0.1:{free_port()}", uuid.uuid4()
    settings = f"""
        [global]
        fsid = {identity}
        mon_host = [{monitor}]
        public_addr = 127.0.0.1
        cluster_addr = 127.0.0.1
        ms_bind_msgr1 = false
        auth_cluster_required = none
        auth_service_required = none
        auth_client_required = none
        ms_mon_client_mode = crc
        run_dir = {directory}
        admin_socket = ""
        log_file = {directory}/$name.log
        mon_cluster_log_file = {directory}/cluster.log
        mon_data = {directory}/mon
        osd_data = {directory}/osd
        osd_objectstore = memstore
        memstore_device_bytes = {4 << 30}
        osd_pool_default_size = 1
        osd_pool_default_pg_num = 4
        osd_crush_chooseleaf_type = 0
        rgw_data = {directory}
        rgw_frontends = beast endpoint=127.0.0.1:{port}
        """
    configuration.write_text(textwrap.dedent(settings))

    def run(program: str, *arguments: object) -> None:
        line = [program, *map(str, arguments), *(() if program == "monmaptool" else ("-c", str(configuration)))]
        result = subprocess.run(line, capture_output=True, text=True, check=False, timeout=_START_SECONDS)
        assert result.returncode == 0, f"{line}: {result.stdout}{result.stderr}"

    with ExitStack() as stack:
        run("monmaptool", "--create", "--addv", "a", f"[{monitor}]", "--fsid", identity, directory / "monmap")
        run("ceph-mon", "--mkfs", "--id=a", f"--monmap={directory}/monmap")
        _start(stack, directory, "ceph-mon", "-f", "--id=a", "-c", configuration, "--public-addr", monitor)
        disk = uuid.uuid4()
        run("ceph", "osd", "new", disk)
        (directory / "osd").mkdir()
        run("ceph-osd", "--mkfs", "--id=0", f"--osd-uuid={disk}")
        _start(stack, directory, "ceph-osd", "-f", "--id=0", "-c", configuration)
        run("radosgw-admin", "user", "create", "--uid=a", "--display-name=a", "--access-key", _KEY, "--secret", _SECRET)
        _start(stack, directory, "radosgw", "-f", "-c", configuration)
        yield _with_bucket(port)


@contextmanager
def seaweedfs(directory: Path) -> Generator[dict[str, str]]:
    """Runs all parts of SeaweedFS in one process, with versioning; yields the environment of its clients."""
    user = {"name": "a", "credentials": [{"accessKey": _KEY, "secretKey": _SECRET}], "actions": ["Admin"]}
    (directory / "users.json").write_text(json.dumps({"identities": [user]}))
    ports = {
        f"{part}.port{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")
    }
    options = [f"-{name}={port}" for name, port in ports.items()]
    options += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-s3.port.iceberg=0"]
    options += [f"-dir={directory}", "-master.volumeSizeLimitMB=256", "-volume.max=32"]
    with ExitStack() as stack:
        _start(stack, directory, _WEED, "server", "-s3", f"-s3.config={directory}/users.json", *options)
        variables = _with_bucket(ports["s3.port"])
        keep_versions(variables)
        yield variables


def keep_versions(variables: dict[str, str]) -> None:
    """Switches the bucket's versioning on."""
    amazons_client(variables).put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})


def _start(stack: ExitStack, directory: Path, *line: object) -> None:
    output = stack.enter_context((directory / "output").open("a"))
    process = stack.enter_context(subprocess.Popen([*map(str, line)], stdout=output, stderr=output, cwd=directory))
    stack.callback(process.kill)


def _with_bucket(port: int) -> dict[str, str]:
    """Waits for the server, and creates the bucket."""
    named = {"ENDPOINT_URL": f"http://127.0.0.1:{port}", "ALLOW_HTTP": "true", "REGION": "us-east-1"}
    named |= {"ACCESS_KEY_ID": _KEY, "SECRET_ACCESS_KEY": _SECRET}
    variables = {f"AWS_{name}": setting for name, setting in named.items()}
    client = amazons_client(variables, attempts=1)

    def is_created() -> bool:
        with suppress(BotoCoreError, ClientError):
            return bool(client.create_bucket(Bucket=BUCKET))
        return False

    wait_for("the S3 server", is_created, _START_SECONDS)
    return variables

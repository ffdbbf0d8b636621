"""`export` on this machine: runs the engine's export with the lakebase's UUIDs, ports and certificate."""

import os
from pathlib import Path

from lakebase_operator import naming
from lakebase_operator.addresses import join_address
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.requests import wake_storage
from lakebase_operator.cli.verbs.history import find_target, refuse_left_time
from lakebase_operator.cli.verbs.unlogged import left_out_of_export
from lakebase_operator.platform.local.certificates import OPERATOR
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.resources.site import Port, Role
from lakebase_operator.user_messages import CommandFailed


def export(directory: Directory, *, to: Path, at: str | None) -> None:
    """Replaces this process with the engine. Raises: CommandFailed."""
    target, settings = LocalTarget(directory), directory.settings()
    # Object storage alone may lack the newest commits.
    target.check_running()
    status = wake_storage(target, Person(0.03))
    if status.identity is None or not status.shards:
        raise CommandFailed(f"{target.name} has no data yet")
    words = ["export", f"--to={to}", f"--object-storage={settings.object_storage_url}"]
    words += [f"--cluster={status.identity.cluster}", f"--branch={status.identity.branch}"]
    words += [f"--tls-dir={directory.authority}", f"--tls-name={OPERATOR}"]
    for grant in status.serving_shards:
        server = naming.page_server(target.name, grant.shard)
        port = directory.ports.member(server, Role.PAGE_SERVER)[Port.PAGES]
        words.append(f"--shard={grant.shard}={join_address(directory.where(server).host, port)}")
    if at is not None and (moment := find_target(target.page_servers, Person(0), "--at", at)):
        refuse_left_time(status, moment)
        words.append(f"--at={moment}")
    for sentence in left_out_of_export(target):
        Person(0).remark(sentence)
    os.execv(settings.engine.lakebase, [settings.engine.lakebase, *words])

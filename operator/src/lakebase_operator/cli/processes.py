"""Starts the processes of the control plane. Each imports only what it needs, which saves its start-up time and memory."""

import gc
import logging
import os
from pathlib import Path

from lakebase_operator.cli.local.aiohttp_import import import_aiohttp_for_members
from lakebase_operator.platform.local.engine import NotReady


def run_background(verb: str, root: Path, *, ui: bool = False) -> None:
    """Runs a background process of `up`: `supervise`, `operate` or `forward`."""
    from lakebase_operator.cli.local.directories import existing

    level = os.environ.get("LAKEBASE_OPERATOR_LOG", "INFO")
    logging.basicConfig(
        level=level, format="%(asctime)s.%(msecs)03d %(levelname)s %(message)s", datefmt="%Y-%m-%dT%H:%M:%S"
    )
    if verb == "supervise":
        from lakebase_operator.platform.local.deleted_directory import DeletionWatch
        from lakebase_operator.platform.local.supervisor import Supervisor

        directory = existing(root)
        supervisor, deletion = Supervisor(directory.supervisor), DeletionWatch(directory)
        supervisor.run(deletion.is_deleted)
        if deletion.is_deleted():
            deletion.clear()
        return
    import asyncio

    if verb == "forward":
        from lakebase_operator.platform.local.endpoints import forward

        asyncio.run(forward(existing(root)))
    else:
        import_aiohttp_for_members()
        from lakebase_operator.cli.local.status_server import StatusServer
        from lakebase_operator.plan.planner import plan
        from lakebase_operator.platform.local.loop import Operator

        # The loaded modules stay for good, so the collector need not walk them again.
        gc.freeze()
        operator = Operator(directory := existing(root), plan, has_ui=ui)
        asyncio.run(StatusServer(directory, operator.situation).beside(operator.run()))


def operate() -> int:
    """Runs the operator for Kubernetes."""
    from lakebase_operator import handlers
    from lakebase_operator.platform.kubernetes.kubeconfig import NoApiServer
    from lakebase_operator.platform.kubernetes.settings import SettingMissing

    try:
        return handlers.run()
    except (NoApiServer, SettingMissing) as error:
        raise NotReady(str(error)) from error


def run_proxy(config: Path, *, reconnects: bool = False) -> None:
    """Runs a pooler or a proxy, or has the running pooler renew its connections."""
    import_aiohttp_for_members()
    from lakebase_operator.open_files import raise_open_files_limit
    from lakebase_operator.proxy import agent
    from lakebase_operator.proxy.config import ConfigInvalid, read_config
    from lakebase_operator.proxy.console import ConsoleError, reconnect
    from lakebase_operator.proxy.find_pgbouncer import PgBouncerMissing

    raise_open_files_limit()
    try:
        if reconnects:
            found = read_config(config)
            reconnect(found.data_dir, has_reads=found.pooler is not None and found.pooler.reads)
        else:
            agent.run(config)
    except (ConfigInvalid, ConsoleError, PgBouncerMissing) as error:
        raise NotReady(str(error)) from error


def write_crds(directory: Path) -> None:
    """Writes the CustomResourceDefinitions."""
    from lakebase_operator.api.crds import definitions

    for name, text in definitions().items():
        (directory / name).write_text(text)

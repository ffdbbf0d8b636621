"""`kubectl lakebase status`: shows the health, the address, and what needs attention."""

import time
from contextlib import suppress
from functools import partial

from rich.console import Console, Group, RenderableType
from rich.text import Text

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.stream import STANDBY_PHASE, STREAMING
from lakebase_operator.cli.kubernetes.kubectl import read
from lakebase_operator.cli.kubernetes.target import KubernetesTarget, metrics_call, status_of
from lakebase_operator.cli.verbs.fence import refusal
from lakebase_operator.cli.views.status import json_of, picture, show
from lakebase_operator.cli.views.summary import summary_text
from lakebase_operator.platform.kubernetes.access import access_to
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.platform.measurements import WAIT_SECONDS, Measurements, measure
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.summary.overview import summarize
from lakebase_operator.summary.situation import Situation
from lakebase_operator.user_messages import CommandFailed
from lakebase_operator.view_model import from_status

_TEXT_COLUMNS = 200


def status(lakebase: KubernetesTarget, *, as_json: bool, watch: bool, verbose: bool) -> int:
    """Prints the status and returns 0 if the lakebase is ready or asleep; with --watch, refreshes until Ctrl-C."""
    found, console, measurements = lakebase.find(), Console(highlight=False), Measurements()

    def render(*, is_first: bool) -> RenderableType:
        present = found if is_first else lakebase.find()
        summary = summarize(_situation(lakebase, present, measurements, wait=is_first))
        text = summary_text(summary, console.width if console.is_terminal else None)
        return Group(text, Text(), _details(present)) if verbose else text

    if as_json:
        print(json_of(status_of(found)))
    else:
        show(console, render, (ApiFailed,), time.sleep, watch=watch)
    last = status_of(found)
    return 0 if last.phase in ("Ready", "Asleep") or (last.phase == STANDBY_PHASE and last.holds(STREAMING)) else 1


def _situation(lakebase: KubernetesTarget, found: Object, measurements: Measurements, *, wait: bool) -> Situation:
    """Raises: StatusUnreadable."""
    status, spec, host, requires_tls = status_of(found), None, None, False
    # The conditions tell of a manifest that was never valid, and of a branch without its lakebase.
    with suppress(CommandFailed, ApiFailed):
        host = status_of(lakebase.find_host()) if lakebase.is_branch else None
        spec = lakebase.declared_spec() if lakebase.is_branch else lakebase.accepted_spec()
        requires_tls = lakebase.requires_tls()

    def read_metrics(member: str, path: str) -> str:
        return read(metrics_call(lakebase.namespace, member, path), WAIT_SECONDS)

    take = partial(measure, status, host, read_metrics, replicas=True)
    return Situation(
        lakebase.name,
        status,
        time.time_ns() // 1_000_000,
        access_to(lakebase.command, requires_tls=requires_tls),
        spec,
        host,
        measured=measurements.latest(lakebase.name, status, take, wait=wait),
        is_unattended=not _is_seen(found, status),
    )


def _is_seen(found: Object, status: ClusterStatus) -> bool:
    return metadata(found)["generation"] in (status.observed_generation, status.refused_generation)


def _details(found: Object) -> RenderableType:
    """Renders what `--verbose` adds. Raises: StatusUnreadable."""
    status = status_of(found)
    parts = [picture(from_status(str(metadata(found)["name"]), status))]
    if not _is_seen(found, status):
        parts.append(
            Text("the operator has not seen the latest change of the manifest yet: check that the operator is running")
        )
    elif status.refused_generation and not any(known.reason == "ManifestRefused" for known in status.conditions):
        # A more serious reason has displaced ManifestRefused in the conditions, so show the refusal separately.
        parts.append(Text(refusal(status)))
    return Group(*parts)


def as_text(found: Object) -> str:
    """Renders the details of a LakebaseCluster as plain text, for a report. Raises: StatusUnreadable."""
    console = Console(color_system=None, highlight=False, width=_TEXT_COLUMNS)
    with console.capture() as capture:
        console.print(_details(found), soft_wrap=True)
    return capture.get()

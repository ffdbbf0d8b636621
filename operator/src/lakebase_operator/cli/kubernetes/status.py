"""`kubectl lakebase status`: shows the health, the primary, and what needs attention."""

import time

from rich.console import Console, Group, RenderableType
from rich.text import Text

from lakebase_operator.cli.kubernetes.target import KubernetesTarget, status_of
from lakebase_operator.cli.verbs.fence import refusal
from lakebase_operator.cli.views.status import json_of, picture, show
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.view_model import from_status

_TEXT_COLUMNS = 200


def status(lakebase: KubernetesTarget, *, as_json: bool, watch: bool) -> int:
    """Prints the status and returns 0 if the lakebase is ready or asleep; with --watch, refreshes until Ctrl-C."""
    found = lakebase.find()

    if as_json:
        print(json_of(status_of(found)))
    else:
        console = Console(highlight=False)
        show(console, lambda: shown(lakebase.find() if watch else found), (ApiFailed,), time.sleep, watch=watch)
    return 0 if status_of(found).phase in ("Ready", "Asleep") else 1


def shown(found: Object) -> RenderableType:
    """Renders a LakebaseCluster or a Branch for the terminal. Raises: StatusUnreadable."""
    status, meta = status_of(found), metadata(found)
    parts = [picture(from_status(str(meta["name"]), status))]
    if meta["generation"] not in (status.observed_generation, status.refused_generation):
        parts.append(Text("the operator has not seen the latest change of the manifest yet: does it run?"))
    elif status.refused_generation and not any(known.reason == "ManifestRefused" for known in status.conditions):
        # A more serious reason has displaced ManifestRefused in the conditions, so show the refusal separately.
        parts.append(Text(refusal(status)))
    return Group(*parts)


def as_text(found: Object) -> str:
    """Renders a LakebaseCluster as plain text. Raises: StatusUnreadable."""
    console = Console(color_system=None, highlight=False, width=_TEXT_COLUMNS)
    with console.capture() as capture:
        console.print(shown(found), soft_wrap=True)
    return capture.get()

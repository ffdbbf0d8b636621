"""Builds the JSON document that the web page draws, from the operator's snapshots. Pure."""

import json
from collections.abc import Callable, Mapping
from dataclasses import asdict

from pydantic import BaseModel

from lakebase_operator.summary.overview import summarize
from lakebase_operator.summary.situation import Situation
from lakebase_operator.summary.timeline import timeline
from lakebase_operator.view_model import Snapshot, from_observed


def document(
    snapshots: Mapping[str, Snapshot],
    chosen: str,
    now_ms: int,
    situation: Callable[[str, Snapshot], Situation],
    leader: str = "",
) -> str:
    """Returns the name and phase of every lakebase, and the details of the chosen one (by default the first).

    Only one has details, because an operator may have hundreds and the page polls constantly. snapshots: by display name. now_ms:
    Unix time, to compute the data's age. situation: completes a snapshot with what its platform knows.
    leader: the operator replica that holds the lease, if not this one.
    """
    known = {name: snapshots[name] for name in sorted(snapshots)}
    # Never another one in the place of the chosen: its address and its commands would be taken for the chosen one's.
    name = (chosen if chosen in known else "") if chosen else next(iter(known), "")
    moment = from_observed(known[name].observed, known[name].events) if name else None
    return json.dumps(
        {
            "lakebases": [_entry(key, snapshot) for key, snapshot in known.items()],
            "leader": leader,
            "shown": name,
            "looked_ms": known[name].observed.now_ms if name else 0,
            "age_ms": max(0, now_ms - known[name].observed.now_ms) if name else 0,
            "lakebase": moment and asdict(moment),
            "summary": moment and asdict(summarize(situation(name, known[name]))),
            "timeline": [asdict(mark) for mark in timeline(moment, now_ms)] if moment else [],
        },
        default=BaseModel.model_dump,
    )


def _entry(name: str, snapshot: Snapshot) -> dict[str, object]:
    observed = snapshot.observed
    return {"name": name, "phase": observed.status.phase, "is_branch": observed.host is not None}

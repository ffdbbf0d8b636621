"""Builds the JSON document that the web page draws, from the operator's snapshots. Pure."""

import json
from collections.abc import Mapping
from dataclasses import asdict

from pydantic import BaseModel

from lakebase_operator.view_model import Snapshot, from_observed


def document(snapshots: Mapping[str, Snapshot], chosen: str, now_ms: int, leader: str = "") -> str:
    """Returns the name and phase of every lakebase, and the details of the chosen one (by default the first).

    Only one has details, because an operator may have hundreds and the page polls constantly. snapshots: by display name. now_ms:
    Unix time, to compute the data's age. leader: the operator replica that holds the lease, if not this one.
    """
    known = {name: snapshots[name] for name in sorted(snapshots)}
    name = chosen if chosen in known else next(iter(known), "")
    return json.dumps(
        {
            "lakebases": [{"name": key, "phase": _phase(snapshot)} for key, snapshot in known.items()],
            "leader": leader,
            "shown": name,
            "looked_ms": known[name].observed.now_ms if name else 0,
            "age_ms": max(0, now_ms - known[name].observed.now_ms) if name else 0,
            "lakebase": asdict(from_observed(known[name].observed, known[name].events)) if name else None,
        },
        default=BaseModel.model_dump,
    )


def _phase(snapshot: Snapshot) -> str:
    stored = snapshot.observed.stored
    return stored.status.phase if stored is not None else ""

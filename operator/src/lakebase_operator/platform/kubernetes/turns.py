"""Counts the rollouts of a new engine image over all lakebases of the operator, for the chart's `rollouts.atOnce`.

The stored statuses say who has a turn, so a new operator goes on where the last one stopped. Only the moment between the
offer of a turn and the status that takes it is in memory.
"""

import time
from dataclasses import dataclass
from typing import cast

from lakebase_operator import naming
from lakebase_operator.platform.kubernetes.watch_cache import annotations, metadata, status_of, version
from lakebase_operator.resources.kubernetes.meta import Object

OFFER_SECONDS = 30.0
"""An offer lapses if the lakebase makes no further round for this long."""


@dataclass(frozen=True)
class _Lakebase:
    version: int
    name: str
    """With its namespace."""
    wants_turn: bool
    has_turn: bool
    is_stuck: bool


class Turns:
    """The turns of one operator, by the UID of each LakebaseCluster."""

    def __init__(self, at_once: int, engine_image: str) -> None:
        """at_once: how many lakebases may have a turn; 0 for no limit. engine_image: the chart's."""
        self.at_once = at_once
        self._engine_image = engine_image
        self.knows_all = False
        """All lakebases have been listed. Before that no turn is offered: a watch reports them one by one."""
        self._lakebases: dict[str, _Lakebase] = {}
        self._offered_at: dict[str, float] = {}

    def seen(self, found: Object) -> None:
        """Takes note of a LakebaseCluster, unless a later version is known."""
        meta, uid = metadata(found), str(metadata(found)["uid"])
        if not self.at_once or (uid in self._lakebases and self._lakebases[uid].version > version(found)):
            return
        state = cast("Object", status_of(found).get("maintenance") or {})
        rollout = cast("Object", state.get("rollout") or {})
        image, is_paused = rollout.get("engineImage"), bool(cast("Object", found["spec"]).get("paused"))
        # The status of a paused lakebase keeps naming an image that the chart has replaced, and so may that of a failed one.
        is_ignored = annotations(found).get(naming.ANNOTATION_IGNORE_ROLLOUT) in (image, self._engine_image)
        is_overtaken = is_paused and image != self._engine_image
        known = self._lakebases[uid] = _Lakebase(
            version(found),
            f"{meta['namespace']}/{meta['name']}",
            wants_turn=bool(state.get("wantsTurn")) and not is_paused,
            has_turn=bool(image) and not is_ignored and not is_overtaken,
            is_stuck=is_paused or bool(rollout.get("problem")),
        )
        if not known.wants_turn:
            self._offered_at.pop(uid, None)

    def gone(self, uid: str) -> None:
        """Forgets a deleted lakebase."""
        self._lakebases.pop(uid, None)
        self._offered_at.pop(uid, None)

    def stopped_by(self) -> str:
        """Returns `namespace/name` of a lakebase whose rollout has failed or is paused; empty if there is none."""
        return min((it.name for it in self._lakebases.values() if it.has_turn and it.is_stuck), default="")

    def offer(self, uid: str) -> bool:
        """Returns whether a lakebase may begin its rollout, and then keeps the turn for it."""
        known, now = self._lakebases.get(uid), time.monotonic()
        if known is None or not known.wants_turn or not self.knows_all or self.stopped_by():
            return False
        taken = {other for other, it in self._lakebases.items() if it.has_turn}
        taken |= {other for other, at in self._offered_at.items() if now - at < OFFER_SECONDS}
        if len(taken - {uid}) >= self.at_once:
            return False
        self._offered_at[uid] = now
        return True

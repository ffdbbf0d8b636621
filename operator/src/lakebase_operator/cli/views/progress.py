"""Says in a few plain words what a command waits for. The operator's own reasons appear only if something is wrong or slow."""

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.person import Person

STARTING_STORAGE = "starting storage"
APPLYING = "applying the manifest"
_STUCK_SECONDS = 15.0
"""The line says what the operator waits for once that has not changed for this long."""
_SLOW_SECONDS = 30.0
"""Or once the stage has lasted this long, as with a large import, or a member that fails in changing ways."""
_PASSING = frozenset({"SafekeeperMissing", "AgentUnreachable", "ReplicaBehind"})
"""The reasons of `Degraded` that every restart has for a moment."""
_PASSING_IN_A_COPY = "CertificateRefused"
"""The first start of a copied directory has this reason for a moment. If it lasts, it is the cause to show."""
_TOPICS = ("bootstrap: ", "branch: ", "restore: ")


class Progress:
    """Follows the stages of one wait."""

    def __init__(self, person: Person) -> None:
        self._person = person
        self._stage = ""
        self._stage_since = self._cause_since = person.seconds()
        self.waits_for = ""
        """The last known cause of the wait; empty until the operator reports one."""

    def show(self, stage: str, status: ClusterStatus | None) -> None:
        """Shows a stage. status: None while the operator has written none about this change."""
        now = self._person.seconds()
        if stage != self._stage:
            self._stage, self._stage_since, self._cause_since = stage, now, now
        trouble = "" if status is None else _trouble(status)
        if status is not None and (news := trouble or cause(status)) not in ("", self.waits_for):
            self.waits_for, self._cause_since = news, now
        is_slow = now - self._cause_since >= _STUCK_SECONDS or now - self._stage_since >= _SLOW_SECONDS
        may_pass = status is not None and any(
            it.reason == _PASSING_IN_A_COPY and it.message == trouble for it in status.conditions
        )
        why = self.waits_for if is_slow else "" if may_pass else trouble
        self._person.progress(f"{stage}: {why}" if why else stage)


def start_stage(status: ClusterStatus) -> str:
    """Returns how far the start of a lakebase or a branch is."""
    if not status.holds("Available"):
        has_storage = status.holds("WriteQuorum") and status.holds("PageService")
        return "starting PostgreSQL" if has_storage else STARTING_STORAGE
    if not status.bootstrap.declared:
        return "setting up roles and databases"
    return APPLYING if status.not_in_force else "starting PostgreSQL"


def cause(status: ClusterStatus) -> str:
    """Returns what the operator waits for, or else why the lakebase is not ready; empty if the status does not say."""
    if status.waiting:
        text = status.waiting[0]
        for topic in _TOPICS:
            text = text.removeprefix(topic)
        return text
    # The summary begins with a condition's reason, which is for programs.
    return next(iter(status.not_in_force or ()), "") or status.summary.partition(": ")[2] or status.summary


def _trouble(status: ClusterStatus) -> str:
    """Returns an error that waiting is unlikely to mend, such as a missing image or wrong keys for object storage."""
    found = {condition.type: condition for condition in status.conditions}
    store, degraded = found.get("ObjectStorage"), found.get("Degraded")
    if store is not None and store.status == "False" and store.reason != "NotAsked":
        return f"object storage fails: {store.message}"
    is_lasting = degraded is not None and degraded.status == "True" and degraded.reason not in _PASSING
    return degraded.message if degraded is not None and is_lasting else ""

"""Refuses `backup.maxLoss` together with a declared `synchronous_commit` that is off: the limit holds only commits that wait.

Earlier releases accepted the pair. So a manifest is refused only if it adds the pair, and the status warns of an existing one.
"""

from collections.abc import Mapping
from itertools import product

from pydantic.config import JsonDict

from lakebase_operator.api.backup import Backup

UNBOUNDED = (
    "backup.maxLoss does not bound commits with synchronous_commit = off, which a cut-off primary goes on confirming: "
    "remove either maxLoss or that parameter"
)
_NAME = "synchronous_commit"
_OFF = ("off", "false", "no", "0")
"""PostgreSQL accepts these in any case, and no abbreviations (`synchronous_commit_options`, guc_tables.c). All other values,
`local` included, wait for the WAL flush, which is what the limit holds back.
"""


def evades_max_loss(parameters: Mapping[str, str], backup: Backup | None) -> bool:
    """Whether a manifest declares a limit that its commits do not obey."""
    return is_asynchronous(parameters) and backup is not None and backup.max_loss is not None


def is_asynchronous(parameters: Mapping[str, str]) -> bool:
    """Whether these parameters let a commit return before its WAL is flushed."""
    return any(name.lower() == _NAME and value.lower() in _OFF for name, value in parameters.items())


def rule_against_evading() -> JsonDict:
    """Returns the rule for the API server, for the whole resource. With `optionalOldSelf` it also applies to a new one."""
    # The API server rates a change of case as too expensive for a value, whose length has no bound.
    spellings = sorted({"".join(it) for word in _OFF for it in product(*zip(word, word.upper(), strict=True))})

    def has_both(spec: str) -> str:
        return f"has({spec}.backup) && has({spec}.backup.maxLoss) && has({spec}.postgres) && has({spec}.postgres.parameters)"

    def is_off(spec: str) -> str:
        return f"name in {spec}.postgres.parameters && {spec}.postgres.parameters[name] in {spellings}"

    # It also rates a loop over the old parameters as too expensive.
    new, old = "self.spec", "oldSelf.value().spec"
    rule = (
        f"!({has_both(new)}) || {new}.postgres.parameters.all(name, name.lowerAscii() != '{_NAME}' || !({is_off(new)}) || "
        f"(oldSelf.hasValue() && {has_both(old)} && {is_off(old)}))"
    )
    return {"rule": rule, "message": f"spec: {UNBOUNDED}", "optionalOldSelf": True}

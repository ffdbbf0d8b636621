"""Records the plans of seeded walks, to show that a change of the planner's code has changed no plan.

    PYTHONPATH=tests python -m control_plane.recording record build/plans.gz     # before the change
    PYTHONPATH=tests python -m control_plane.recording compare build/plans.gz    # after it; shows the first difference

A recording names classes and fields, but no modules. It holds only for the simulated world that made it.
"""

import argparse
import difflib
import gzip
import json
from collections.abc import Callable, Collection
from dataclasses import fields, is_dataclass
from pathlib import Path

from pydantic import BaseModel

from control_plane.walk import MIXES, walk
from lakebase_operator.api.cluster import Declared
from lakebase_operator.plan.model import Observed, Plan, WriteStatus
from lakebase_operator.plan.planner import plan
from lakebase_operator.resources.member_manifest import Manifest


def record(seeds: range, take: Callable[[str], object]) -> None:
    """Runs the walks, and passes each plan to `take` as one line of JSON."""
    where = ""

    def recording(cluster: Declared, observed: Observed) -> Plan:
        decided = plan(cluster, observed)
        parts = {"steps": decided.steps, "status": decided.status, "events": decided.events}
        take(json.dumps({"at": f"{where}: {observed.name} at {observed.now_ms} ms", **parts}, default=_plain))
        return decided

    for seed in seeds:
        for name, mix in MIXES.items():
            where = f"{name}, seed {seed}"
            walk(mix, seed, recording)


def difference(recorded: str, planned: str, ignored: Collection[str] = ()) -> str:
    """A diff of two lines of recordings without the fields `ignored`; empty if they agree."""
    if recorded == planned:
        return ""
    old, new = (
        json.loads(line or "{}", object_hook=lambda it: {key: it[key] for key in it if key not in ignored})
        for line in (recorded, planned)
    )
    if old == new:
        return ""
    before, after = (json.dumps(it, indent=1, sort_keys=True).splitlines() for it in (old, new))
    return "\n".join(difflib.unified_diff(before, after, "recorded", new.get("at", "no plan"), n=8, lineterm=""))


def _plain(value: object) -> object:
    if isinstance(value, BaseModel):
        return value.model_dump(mode="json", by_alias=True, exclude_defaults=True)
    if isinstance(value, Manifest):
        return [value.name, value.revision, value.digest, dict(value.labels)]
    if isinstance(value, WriteStatus):
        return {"WriteStatus": value.expected_version}
    if is_dataclass(value):
        return {type(value).__name__: {it.name: getattr(value, it.name) for it in fields(value)}}
    raise TypeError(f"a plan has a {type(value).__name__}, which cannot be recorded")


def main() -> None:
    """Exits with 1 at the first plan that differs."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("action", choices=("record", "compare"))
    parser.add_argument("file", type=Path)
    parser.add_argument("--seeds", type=int, default=4, help="how many; the same for both actions")
    parser.add_argument("--ignore", nargs="*", default=(), metavar="FIELD", help="fields that may differ")
    arguments = parser.parse_args()
    if arguments.action == "record":
        with gzip.open(arguments.file, "wt", compresslevel=1) as file:
            record(range(arguments.seeds), lambda line: print(line, file=file))
        return
    with gzip.open(arguments.file, "rt") as file:

        def compare(line: str) -> None:
            if found := difference(file.readline().rstrip(), line, arguments.ignore):
                raise SystemExit(found)

        record(range(arguments.seeds), compare)
        compare("")
    print("All plans are as recorded.")


if __name__ == "__main__":
    main()

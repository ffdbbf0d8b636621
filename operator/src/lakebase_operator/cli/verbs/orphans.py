"""`orphans`: runs the SQL of `postgres/inspect/orphans.py` on the primary."""

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.postgres.inspect.orphans import orphans, report


def show_orphans(target: Target, person: Person, *, remove: bool, as_json: bool) -> None:
    """Shows the files that interrupted transactions left, or removes them."""
    target.check_running()
    with target.superuser() as ask:
        found = orphans(ask, remove=remove)
    if as_json:
        person.tell_json([{"database": each.database, "file": each.file, "bytes": each.bytes} for each in found])
    else:
        person.tell(report(found, removed=remove))

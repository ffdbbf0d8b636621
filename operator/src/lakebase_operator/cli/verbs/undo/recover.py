"""`recover`: copies a table or a database as it was, under a new name. It overwrites nothing.

Read next: `recover_table.py`, `recover_database.py`.
"""

import re
from contextlib import ExitStack

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.undo.copying import UNCHANGED
from lakebase_operator.cli.verbs.undo.effect import Effect, explained
from lakebase_operator.cli.verbs.undo.past import past_branches, typed_moment
from lakebase_operator.cli.verbs.undo.recover_database import recover_database
from lakebase_operator.cli.verbs.undo.recover_table import recover_table
from lakebase_operator.cli.verbs.undo.sessions import PAST, application_database, connect
from lakebase_operator.user_messages import CommandFailed


def recover(
    target: Target,
    person: Person,
    *,
    table: str | None,
    database: str | None,
    at: str | None,
    before: int | None,
    trusts_owners: bool,
    timeout: float,
) -> str:
    """Returns the name of the copy, after printing it. With a table, the database is where that is. Raises: CommandFailed."""
    with Effect(f"{UNCHANGED} No copy was made.", target.command) as effect:
        if at is None and before is None:
            raise CommandFailed("specify the moment to copy from, with --before TRANSACTION or --at MOMENT")
        if table is None and not trusts_owners:
            raise CommandFailed(
                "a whole database is restored from a dump by the superuser, so functions in its constraints and indexes "
                "run with superuser privileges. If you trust the roles that own its objects, add --trust-owners. "
                "Otherwise, copy single tables with --table."
            )
        moment = typed_moment(target, person, at, before)
        label = re.sub("[^0-9a-z]+", "_", re.sub("[-:]", "", (moment or f"{person.now():%Y%m%dt%H%M%Sz}").lower()))
        name = f"recovered_{label if before is None else before}"
        database = database or application_database(target)
        with (
            past_branches(target, person, [moment], timeout) as (branch,),
            branch.primary_shell() as then,
            target.primary_shell() as now,
            ExitStack() as sessions,
        ):
            if table is None:
                return recover_database(person, effect, then, now, target.name, database, name)
            advice = "Check the name in --database. To copy a dropped database, leave out --table."
            with explained((PAST, target.name), f"connect to the database {database}", advice):
                past = sessions.enter_context(connect(then, database, PAST))
                live = sessions.enter_context(connect(now, database, target.name))
            return recover_table(person, effect, then, now, past, live, table, name, trusts_owners)

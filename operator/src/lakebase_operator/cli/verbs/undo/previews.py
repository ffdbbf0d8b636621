"""Keeps a transaction's rows after its two branches are gone.

A preview keeps them in its own branch, which then stays for a while. So the next preview or the `--apply` of the same
transactions need not search again. Only the past is reused: the conflicts are always looked for anew.
"""

import hashlib
import json
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace

from pydantic import TypeAdapter, ValidationError

from lakebase_operator import naming
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.undo.conflicts import TWINS
from lakebase_operator.cli.verbs.undo.mistakes import Findings, Mistake
from lakebase_operator.cli.verbs.undo.past import Declared, ThrowAways
from lakebase_operator.cli.verbs.undo.sessions import PAST, connect, copy_rows, open_schema
from lakebase_operator.cli.verbs.undo.steps import IMAGES, Rows, Steps
from lakebase_operator.cli.verbs.undo.timeline import Timeline
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed

KEPT_MINUTES = 15
"""From the end of the last command that has used the branch."""
_KEPT_MAX = 3
"""A further preview deletes the branch of the oldest."""
_VERSION = 3
"""Of what a branch keeps. A command of another version does not find the branch."""


@dataclass(frozen=True)
class _Contents:
    """Is written last, to the database `postgres`."""

    findings: tuple[Findings, ...]
    form: str
    """The digest of all that the rows' texts depend on."""


@dataclass(frozen=True)
class KeptPreview:
    """The branch of an earlier preview of the same transactions."""

    branch: Declared
    findings: Sequence[Findings]
    form: str
    session: Session

    def rows(self, superuser: Session, plans: Sequence[Sequence[Steps]]) -> list[dict[Steps, tuple[Rows, Rows]]] | None:
        """Returns each `Mistake.rows`; None if the tables were altered since the preview, so that the texts no longer fit."""
        if _form(superuser, plans) != self.form:
            return None
        return [{steps: _kept_rows(self.session, _schema(self.branch), steps) for steps in plan} for plan in plans]

    def twins(self, timeline: Timeline) -> Rows:
        """Returns a `Mistake.twins`."""
        return Rows(self.session, f"TABLE {_twins(_schema(self.branch), timeline)}")


def preview_mark(target: Target, timelines: Sequence[Timeline], excepted: Sequence[str]) -> dict[str, str]:
    """Returns the annotation by which a preview's branch is found."""
    commits = [(it.end.xid, it.end.lsn, it.end.time_us) for it in timelines]
    return {naming.ANNOTATION_PREVIEW: _digest([_VERSION, target.name, commits, sorted(set(excepted))])}


def find_preview(stack: ExitStack, branches: ThrowAways, target: Target, mark: dict[str, str]) -> KeptPreview | None:
    """Takes over the branch that an earlier preview has kept, if there is one. stack: closes its sessions."""
    for name in branches.kept(naming.ANNOTATION_PREVIEW):
        try:
            if (branch := branches.take_over(name, target, mark)) is None:
                continue
            shell = stack.enter_context(branches.ready(branch).primary_shell())
            with connect(shell, "postgres", PAST) as session:
                texts = session.texts(f"TABLE {_schema(branch)}.contents")
            contents = TypeAdapter(_Contents).validate_json("".join(texts))
            session = stack.enter_context(connect(shell, contents.findings[0].database, PAST))
        except (CommandFailed, ValidationError) as error:
            branches.person.remark(
                f"the preview's branch {name} cannot be read, so the rows are searched again: {error}"
            )
            return None
        return KeptPreview(branch, contents.findings, contents.form, session)
    return None


def set_aside(superuser: Session, mistake: Mistake, branch: Declared | None) -> Mistake:
    """Copies the rows to the superuser's database: into the branch of a preview, or else into temporary tables."""
    schema = _schema(branch) if branch else "pg_temp"
    if branch:
        open_schema(superuser, schema, [])
    for steps, sources in mistake.rows.items():
        for source, table in zip(sources, _tables(schema, steps), strict=True):
            superuser.run(f"CREATE TABLE {table} ({IMAGES})")
            copy_rows(source.session, source.query, superuser, table)
    twins = _twins(schema, mistake.timeline)
    superuser.run(f"CREATE TABLE {twins} ({TWINS})")
    copy_rows(mistake.twins.session, mistake.twins.query, superuser, twins)
    rows = {steps: _kept_rows(superuser, schema, steps) for steps in mistake.plan}
    return replace(mistake, rows=rows, twins=Rows(superuser, f"TABLE {twins}"))


def keep_preview(
    branches: ThrowAways, branch: Declared, shell: PrimaryShell, superuser: Session, mistakes: Sequence[Mistake]
) -> None:
    """Completes the branch of a preview, whose rows are set aside, and lets it stay. Raises: CommandFailed."""
    contents = _Contents(tuple(it.findings for it in mistakes), _form(superuser, [it.plan for it in mistakes]))
    text = json.dumps(TypeAdapter(_Contents).dump_python(contents, mode="json"))
    with connect(shell, "postgres", PAST) as session:
        open_schema(session, _schema(branch), [])
        session.run(f"CREATE TABLE {_schema(branch)}.contents AS SELECT {literal(text)}::text AS contents")
    for name in branches.kept(naming.ANNOTATION_PREVIEW)[_KEPT_MAX - 1 :]:
        branches.delete(Declared(name))
    branches.keep(branch, KEPT_MINUTES)
    branches.person.remark(
        f"the branch {branch.name} keeps these rows for --apply, and expires in {KEPT_MINUTES} minutes"
    )


def _form(superuser: Session, plans: Sequence[Sequence[Steps]]) -> str:
    labels = superuser.texts("SELECT oid || ' ' || convert_to(enumlabel, getdatabaseencoding())::text FROM pg_enum")
    return _digest([sorted(labels), [(steps.number, steps.fields) for plan in plans for steps in plan]])


def _digest(parts: object) -> str:
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()


def _schema(branch: Declared) -> str:
    """No user can foresee this name, and create such a schema before the branch is made."""
    return branch.name.replace("-", "_")


def _tables(schema: str, steps: Steps) -> tuple[str, str]:
    return f"{schema}.olds_{steps.number}", f"{schema}.news_{steps.number}"


def _twins(schema: str, timeline: Timeline) -> str:
    return f"{schema}.twins_{timeline.end.lsn}"


def _kept_rows(session: Session, schema: str, steps: Steps) -> tuple[Rows, Rows]:
    olds, news = (Rows(session, f"TABLE {table}") for table in _tables(schema, steps))
    return olds, news

"""Runs the user's `postInitSQL` or `onCreateSQL` statements once each, in one transaction as far as PostgreSQL permits.

`CREATE DATABASE` and `VACUUM` cannot run in a transaction, so progress is recorded in the comment of the schema `lakebase`. After
an error, the user may edit the statements that have not run yet.
"""

import re
from collections.abc import Sequence

import psycopg
from psycopg import errors, sql
from psycopg.pq import TransactionStatus

from lakebase_operator.postgres.connection import Connection
from lakebase_operator.postgres.declare.other_servers import DISCONNECTED
from lakebase_operator.resources.member_manifest import digest

POST_INIT_FIELD = "spec.bootstrap.initdb.postInitSQL"
ON_CREATE_FIELD = "spec.onCreateSQL"

_COMMENT_PREFIX = "What Lakebase keeps in this database."
# The comment that earlier releases wrote on completion.
_ALL_DONE = f"{_COMMENT_PREFIX} Declared statements were carried out."
# `digest` covers the completed statements.
_PROGRESS = f"{_COMMENT_PREFIX} Declared statements that were carried out: {{done}} ({{digest}}){{more}}."
_BEGUN = ", and the next was begun"
# For a statement that failed after a COMMIT of its own. `digest` covers that statement.
_PART = ", and a part of the next ({digest})"
_PROGRESS_READ = re.compile(
    rf"{re.escape(_COMMENT_PREFIX)} Declared statements that were carried out: ([0-9]+) \(([0-9a-f]+)\)"
    rf"(?:({_BEGUN})|, and a part of the next \(([0-9a-f]+)\))?\."
)
# Makes a restarted operator wait until the server has ended the previous operator's session.
# All names here are qualified: the session has the user's search path, and in a branch `public` has the owner's functions.
_LOCK = "SELECT pg_catalog.pg_advisory_lock(pg_catalog.hashtext('lakebase: declared statements'))"
_COMMENT = "SELECT pg_catalog.obj_description('lakebase'::pg_catalog.regnamespace, 'pg_namespace')"
# A SET affects the statements after it, so it is repeated when a new session resumes the list.
_SET = re.compile(r"\s*SET\s[^;]*;?\s*", re.IGNORECASE)


class StatementFailed(psycopg.Error):
    """A user's statement failed; the text gives the statement's number and the reason."""

    @property
    def is_mistake(self) -> bool:
        """Whether the statement itself is wrong. Errors of the connection and of the server are transient."""
        cause = self.__cause__
        if not isinstance(cause, psycopg.OperationalError):
            return True
        # These are also the errors of a branch's foreign servers, which stay disconnected.
        return isinstance(
            cause, (errors.ObjectNotInPrerequisiteState, errors.ProhibitedSqlStatementAttempted)
        ) or DISCONNECTED in str(cause)

    def __init__(self, number: int, error: psycopg.Error) -> None:
        """number: counted from 1."""
        hint = " (make it an entry of its own)" if isinstance(error, errors.ActiveSqlTransaction) else ""
        if DISCONNECTED in (detail := error.diag.message_detail or ""):
            hint = f" ({detail})"
        # Omit the line that PostgreSQL quotes: it may contain a password, and this text goes to logs and to the status.
        why = error.diag.message_primary or str(error).strip()
        super().__init__(f"statement {number}: {why}{hint}")


def carry_out(connection: Connection, statements: Sequence[str]) -> None:
    """Runs the statements that have not run yet. The schema `lakebase` must exist.

    connection: in autocommit mode, with the settings for `postInitSQL`.

    Raises: StatementFailed; psycopg.Error.
    """
    connection.execute(_LOCK)
    done, was_begun = _read_progress(connection, statements)
    for statement in statements[:done]:
        if _SET.fullmatch(statement):
            connection.execute(statement.encode())
    while done < len(statements):
        together = _run_in_transaction(connection, statements, done)
        if together > done:
            done = together
        else:
            _run_outside_transaction(connection, statements, done, was_begun=was_begun)
            done += 1
        was_begun = False


def have_run(connection: Connection) -> bool:
    """Whether the database has a record of any statement. The schema `lakebase` must exist."""
    row = connection.execute(_COMMENT).fetchone()
    return row is not None and str(row[0]).startswith(f"{_COMMENT_PREFIX} Declared statements")


def _run_in_transaction(connection: Connection, statements: Sequence[str], done: int) -> int:
    """Runs as many statements as possible in one transaction; returns the total number completed."""
    end = len(statements)
    while end > done:
        number = done
        connection.execute("BEGIN")
        transaction = connection.execute("SELECT pg_catalog.pg_current_xact_id()::pg_catalog.text").fetchone()
        try:
            for number in range(done, end):
                connection.execute(statements[number].encode())
                if connection.info.transaction_status is TransactionStatus.IDLE:
                    # The statement contained a COMMIT, which also committed the statements before it.
                    connection.execute("BEGIN")
                    transaction = None
                    end = number + 1
                    break
            _record_progress(connection, statements, end)
            connection.execute("COMMIT")
            return end
        except psycopg.Error as error:
            _record_partial_commit(connection, statements, number, transaction)
            if not isinstance(error, errors.ActiveSqlTransaction):
                raise StatementFailed(number + 1, error) from error
            # This statement cannot run in a transaction: retry with only the statements before it.
            end = number
    return done


def _record_partial_commit(
    connection: Connection, statements: Sequence[str], number: int, transaction: tuple[object, ...] | None
) -> None:
    """Rolls back after a failed statement. If the statement contained a COMMIT, the statements before it and a part of itself are
    committed: records that, so that none of them runs again.

    Raises: StatementFailed if a part was committed.
    """
    if connection.closed:
        return
    connection.execute("ROLLBACK")
    if transaction is None:
        return
    row = connection.execute("SELECT pg_catalog.pg_xact_status(%s::pg_catalog.xid8)", transaction).fetchone()
    if row is None or row[0] != "committed":
        return
    with connection.transaction():
        _record_progress(connection, statements, number, _PART.format(digest=digest(statements[number])))
    raise _partly_committed(number)


def _partly_committed(number: int) -> StatementFailed:
    text = "it has a COMMIT of its own, and failed after that: leave out what was committed, and correct the rest"
    return StatementFailed(number + 1, psycopg.Error(text))


def _run_outside_transaction(
    connection: Connection, statements: Sequence[str], number: int, *, was_begun: bool
) -> None:
    """Runs a statement outside a transaction. was_begun: a previous operator may have run it without recording that."""
    with connection.transaction():
        _record_progress(connection, statements, number, _BEGUN)
    try:
        connection.execute(statements[number].encode())
    except psycopg.Error as error:
        # Only a repeated CREATE DATABASE is harmless. Other statements may leave a remnant, such as an invalid index.
        if not (was_begun and isinstance(error, errors.DuplicateDatabase)):
            if not connection.closed:
                with connection.transaction():
                    _record_progress(connection, statements, number)
            raise StatementFailed(number + 1, error) from error
    with connection.transaction():
        _record_progress(connection, statements, number + 1)


def _read_progress(connection: Connection, statements: Sequence[str]) -> tuple[int, bool]:
    """Returns how many statements have completed, and whether the next one was started.

    Raises: StatementFailed if a completed statement has been edited, because the edit would never run.
    """
    row = connection.execute(_COMMENT).fetchone()
    comment = str(row[0]) if row else ""
    if comment == _ALL_DONE:
        return len(statements), False
    found = _PROGRESS_READ.fullmatch(comment)
    if found is None:
        return 0, False
    done = int(found[1])
    if digest(*statements[:done]) != found[2]:
        text = f"the first {done} statements were carried out already: leave them as they were"
        raise StatementFailed(1, psycopg.Error(text))
    if found[4] is not None and done < len(statements) and digest(statements[done]) == found[4]:
        raise _partly_committed(done)
    return done, found[3] is not None


def _record_progress(connection: Connection, statements: Sequence[str], done: int, more: str = "") -> None:
    """Records the progress in the schema's comment. Needs an open transaction. more: the state of the next statement."""
    # A user's `SET ROLE` stays in effect for later statements, and that role may not own the schema.
    connection.execute("SET LOCAL SESSION AUTHORIZATION DEFAULT")
    text = _PROGRESS.format(done=done, digest=digest(*statements[:done]), more=more)
    connection.execute(sql.SQL("COMMENT ON SCHEMA lakebase IS {}").format(sql.Literal(text)))

"""Lakebases and branches as objects. They hold no connection, so they need no closing, and any thread may use them."""

import gc
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Self

if TYPE_CHECKING:
    from uuid import UUID

    from lakebase._calls import Calls
    from lakebase_operator.cli.verbs.undo.customer import CustomerOutcome
    from lakebase_operator.cli.verbs.undo.outcome import Outcome
    from lakebase_operator.platform.history.listing import Listing

TIMEOUT_SECONDS = 600.0


@dataclass(frozen=True)
class Named:
    """A lakebase, or one particular branch: a later branch of the same name has another identity."""

    name: str
    identity: str = ""


def local(directory: str | os.PathLike[str] | None = None) -> Lakebase:
    """Returns the lakebase that `lakebase up` has made in a directory; by default the nearest `.lakebase`. Raises: Error."""
    return Lakebase(import_calls().local(Path(), None if directory is None else Path(directory)))


def kubernetes(name: str, *, namespace: str | None = None) -> Lakebase:
    """Returns a LakebaseCluster, reached by the kubeconfig or the pod's service account. Raises: Error."""
    return Lakebase(import_calls().kubernetes(name, namespace))


class Database:
    """A lakebase or a branch. Every method may raise Error."""

    def __init__(self, calls: Calls, named: Named) -> None:
        self._calls, self._named = calls, named
        self.name = named.name

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name}>"

    @cached_property
    def dsn(self) -> str:
        """The application user's connection URI, with the password. On Kubernetes it works inside the cluster."""
        return self._calls.dsn(self._named)

    def branch(
        self,
        name: str | None = None,
        *,
        at: str | datetime | None = None,
        expires_after: str | None = None,
        on_create_sql: Sequence[str] = (),
        timeout: float = TIMEOUT_SECONDS,
    ) -> Branch:
        """Makes a branch, and returns when clients can connect. The arguments are those of `lakebase branch create`.

        Without a name, it gets a random one, expires after a day, and is deleted if this call fails or is interrupted.
        """
        statements = _texts(on_create_sql)
        made = self._calls.create(self._named, name, at=at, lifetime=expires_after, sql=statements, timeout=timeout)
        return Branch(self._calls, made)

    def history(
        self,
        table: str | None = None,
        *,
        database: str | None = None,
        since: str | datetime | None = None,
        until: str | datetime | None = None,
        key: Mapping[str, object] | int | str | UUID | None = None,
        min_rows: int | None = None,
        limit: int = 50,
    ) -> Listing:
        """Returns the `entries` of `lakebase history`, oldest first, and its `remarks` on what they lack.

        key: the value of the table's primary key, or values by the names of their columns.
        """
        return self._calls.history(self._named, table, database, since, until, key, min_rows, limit)

    def revert(
        self,
        transaction: int | Sequence[int],
        *,
        apply: bool = False,
        skip_conflicts: bool = False,
        except_tables: Sequence[str] = (),
        keep_columns: Sequence[str] = (),
        whole_rows: bool = False,
        trust_owners: bool = False,
        timeout: float = TIMEOUT_SECONDS,
    ) -> Outcome:
        """Shows or takes back one or several transactions, as `lakebase revert` does. With `apply`, conflicts raise Error."""
        # A text is one ID, and not a sequence of digits.
        given = [transaction] if isinstance(transaction, str) or not isinstance(transaction, Sequence) else transaction
        return self._calls.revert(
            self._named,
            list(map(str, given)),
            applies=apply,
            skips_conflicts=skip_conflicts,
            trusts_owners=trust_owners,
            excepted=_texts(except_tables),
            whole_rows=whole_rows,
            kept_columns=_texts(keep_columns),
            seconds=timeout,
        )

    def revert_rows(
        self,
        where: str | Sequence[str],
        *,
        to: str | datetime | None = None,
        before: int | None = None,
        database: str | None = None,
        with_shared: bool = False,
        apply: bool = False,
        skip_conflicts: bool = False,
        except_tables: Sequence[str] = (),
        keep_columns: Sequence[str] = (),
        whole_rows: bool = False,
        trust_owners: bool = False,
        timeout: float = TIMEOUT_SECONDS,
    ) -> CustomerOutcome:
        """Shows or takes back the changes of one customer's rows since a moment, as `lakebase revert --where` does.

        where: SQL, so never put untrusted text into it. With `apply`, conflicts raise Error.
        """
        return self._calls.revert_rows(
            self._named,
            _texts(where),
            to,
            before,
            database,
            with_shared,
            applies=apply,
            skips_conflicts=skip_conflicts,
            trusts_owners=trust_owners,
            excepted=_texts(except_tables),
            whole_rows=whole_rows,
            kept_columns=_texts(keep_columns),
            seconds=timeout,
        )

    def recover(
        self,
        *,
        table: str | None = None,
        database: str | None = None,
        at: str | datetime | None = None,
        before: int | None = None,
        trust_owners: bool = False,
        timeout: float = TIMEOUT_SECONDS,
    ) -> str:
        """Copies a table or a database as it was, as `lakebase recover` does, and returns the name of the copy."""
        return self._calls.recover(self._named, table, database, at, before, trust_owners, timeout)


class Lakebase(Database):
    """What `local` and `kubernetes` return."""

    def __init__(self, calls: Calls) -> None:
        super().__init__(calls, calls.lakebase)

    def find(self, name: str) -> Branch | None:
        """Returns the branch of this name; None if there is none, or it has expired."""
        found = self._calls.find(name)
        return None if found is None else Branch(self._calls, found)


class Branch(Database):
    """A writable clone. A `with` block deletes it at its end. No method touches a later branch of the same name."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.delete()

    def reset(self, *, timeout: float = TIMEOUT_SECONDS) -> None:
        """Discards its writes, and brings it to its parent's present. `dsn` stays; open connections end."""
        self._calls.reset(self._named, timeout)

    def diff(self, database: str | None = None) -> str:
        """Returns how its schema differs from its parent's, as a unified diff; empty if they are the same."""
        return self._calls.diff(self._named, database)

    def extend(self, duration: str) -> None:
        """Lets it expire this long from now, as in `3d`, or `never`."""
        self._calls.extend(self._named, duration)

    def delete(self, *, timeout: float = TIMEOUT_SECONDS) -> None:
        """Deletes it, unless it is gone already. Branches that were made of it stay."""
        self._calls.delete(self._named, timeout)


def _texts(given: str | Sequence[str]) -> tuple[str, ...]:
    return (given,) if isinstance(given, str) else tuple(given)


def import_calls() -> type[Calls]:
    """Imports the operator, and undoes its setting of the garbage collector: this process is the user's."""
    thresholds = gc.get_threshold()
    from lakebase._calls import Calls

    gc.set_threshold(*thresholds)
    return Calls

"""Random transactions on one table, wrong ones among right ones, and what a revert of the wrong ones must leave.

Every write has a value that no other has. So the rows with a conflict follow from who wrote which column.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import Literal

IDS = range(60)
BUSY_IDS = range(24)
"""These rows are never deleted, and clients count their `visits` all the time."""
SCHEMA = f"""
CREATE TABLE members (id int PRIMARY KEY, email text UNIQUE, plan text, notes json, visits int DEFAULT 0, seen text,
  label text GENERATED ALWAYS AS (email || plan) STORED);
INSERT INTO members SELECT n, n || '@example.org', 'free', '[]' FROM generate_series(0, {len(IDS) - 11}) n
"""
ADDING = "ALTER TABLE members ADD level text DEFAULT 'first'; ALTER TABLE members ALTER level SET DEFAULT 'second'"
KEPT = ("visits", "seen")
"""The columns for `--keep-column`. No mistake updates them."""
_COLUMNS = ("email", "plan", "notes")


@dataclass(frozen=True)
class Write:
    """A change of one row."""

    kind: Literal["update", "insert", "delete", "reuse", "move"]
    """`reuse` gives the key to a new row that differs only in `seen`. `move` takes the row to another key, and back."""
    id: int
    values: dict[str, str]
    copied: Sequence[str] = ()
    """The other columns of `reuse`."""

    @property
    def statement(self) -> str:
        """An insert also works where the row exists, because the mistake that deleted it has not happened."""
        if self.kind == "delete":
            return f"DELETE FROM members WHERE id = {self.id}"
        settings = ", ".join(f"{name} = '{value}'" for name, value in self.values.items())
        if self.kind == "update":
            return f"UPDATE members SET {settings} WHERE id = {self.id}"
        if self.kind == "move":
            return f"UPDATE members SET id = -1 WHERE id = {self.id}; UPDATE members SET id = {self.id}, {settings} WHERE id = -1"
        values = ", ".join(f"'{value}'" for value in self.values.values())
        if self.kind == "reuse":
            gone, names = f"DELETE FROM members WHERE id = {self.id} RETURNING *", ", ".join(["id", *self.copied])
            return f"WITH gone AS ({gone}) INSERT INTO members ({names}, seen) SELECT {names}, {values} FROM gone"
        inserting = f"INSERT INTO members (id, {', '.join(self.values)}) VALUES ({self.id}, {values})"
        return f"DELETE FROM members WHERE id = {self.id}; {inserting}"


@dataclass(frozen=True)
class Transaction:
    """It writes each row at most once. Without writes, it adds the column `level`."""

    is_wrong: bool
    writes: Sequence[Write]

    @property
    def statements(self) -> list[str]:
        """What the application sends."""
        return [write.statement for write in self.writes] or [ADDING]


def draw_history(random: Random, mistakes: int) -> list[Transaction]:
    """Returns so many wrong transactions, with right ones between and after them, and one that adds a column."""
    kinds: list[bool | None] = [kind for _ in range(mistakes) for kind in (True, *[False] * random.randint(1, 2))]
    kinds.insert(random.randrange(1, len(kinds)), None)
    existing, protected, columns, numbers = set(IDS[:-10]), set(BUSY_IDS), list(_COLUMNS), count()

    def writes(is_wrong: bool) -> Iterator[Write]:
        for row in random.sample(IDS, 30 if is_wrong else 16):
            names = random.sample(columns, random.choice([1, 1, 2])) if row in existing else columns
            values = {name: f'"{next(numbers)}"' for name in names}
            if row not in existing:
                existing.add(row)
                # A row that comes and goes again after a wrong DELETE leaves no trace that a revert could see.
                protected.update([row] * (not is_wrong))
                yield Write("insert", row, values)
            elif not is_wrong and random.random() < 0.7:
                kind = "update" if row in BUSY_IDS else random.choice(("update", "reuse", "move"))
                yield Write(kind, row, {"seen": str(next(numbers))}, tuple(columns))
            elif row not in protected and random.random() < 0.25:
                existing.remove(row)
                yield Write("delete", row, {})
            else:
                yield Write("update", row, values)

    history: list[Transaction] = []
    for kind in kinds:
        history.append(Transaction(bool(kind), [] if kind is None else list(writes(kind))))
        columns += ["level"] * (kind is None)
    return history


def conflicting_ids(history: Sequence[Transaction]) -> set[int]:
    """Returns the rows in which a right transaction has written over a wrong one."""
    return {
        wrong.id
        for number, mistake in enumerate(history)
        for wrong in (mistake.writes if mistake.is_wrong else ())
        for later in history[number + 1 :]
        for right in (() if later.is_wrong else later.writes)
        if right.id == wrong.id and _collide(wrong, right)
    }


def last_right_values(history: Sequence[Transaction]) -> dict[tuple[int, str], str]:
    """Returns the values by row and column that a right transaction wrote last. Not even a row with a conflict may lose them."""
    values: dict[tuple[int, str], str] = {}
    for transaction in history:
        for write in transaction.writes:
            values = {
                (row, name): value
                for (row, name), value in values.items()
                if row != write.id or (write.kind in ("update", "move") and name not in write.values)
            }
            if not transaction.is_wrong:
                values |= {(write.id, name): value for name, value in write.values.items()}
    return values


def _collide(wrong: Write, right: Write) -> bool:
    if wrong.kind == "delete":
        return right.kind == "insert"
    return wrong.kind == "insert" or right.kind not in ("update", "move") or not right.values.keys() <= set(KEPT)

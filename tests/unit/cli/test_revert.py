"""The parts of `revert` that need no server."""

import pytest

from lakebase_operator.cli.verbs.undo.effect import explained
from lakebase_operator.cli.verbs.undo.outcome import keepable_columns
from lakebase_operator.cli.verbs.undo.records import Note, latest_note
from lakebase_operator.cli.verbs.undo.review import SampleRow, sample_text
from lakebase_operator.user_messages import CommandFailed

TABLE = 16400


def note(transaction: int, by_transaction: int, *, is_complete: bool = True) -> Note:
    """Returns a note on a transaction whose position is its ID."""
    return Note(transaction, f"0/{transaction:X}", TABLE, by_transaction, (by_transaction,), is_complete, "")


@pytest.mark.parametrize(
    ("notes", "counting"),
    [
        ([], None),
        ([note(1, 2)], 2),
        ([note(1, 2, is_complete=False), note(1, 3)], 3),
        ([note(1, 2), note(2, 3)], None),
        ([note(1, 2), note(2, 3, is_complete=False)], 2),
        ([note(1, 2), note(2, 3), note(3, 4)], 2),
        ([note(1, 2, is_complete=False), note(1, 3), note(3, 4)], 2),
    ],
)
def test_revert_counts_until_it_is_reverted_completely(notes: list[Note], counting: int | None) -> None:
    """After a partial undo, running the revert anew would insert the remaining rows of a table without a key twice."""
    found = latest_note(notes, 1, TABLE, lsn=1)

    assert (found and found.by_transaction) == counting


def test_note_on_another_transaction_with_the_same_id_does_not_count() -> None:
    """IDs are used again after a wraparound."""
    assert latest_note([note(1, 2)], 1, TABLE, lsn=99) is None


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        ('function unaccent("text") does not exist', "ALTER FUNCTION name SET search_path"),
        ('relation "rates" does not exist', "ALTER FUNCTION name SET search_path"),
        ("canceling statement due to lock timeout", "when its transaction has ended"),
        ('type "public.mood" does not exist', "Skip the table."),
    ],
)
def test_error_of_postgresql_comes_with_the_table_and_the_next_step(error: str, advice: str) -> None:
    """An enclosing block adds nothing more."""
    with (
        pytest.raises(CommandFailed) as raised,
        explained(["demo"], "revert", "Try again."),
        explained(["demo"], "write public.t", "Skip the table."),
    ):
        raise CommandFailed(f"demo: {error}")

    first, second = str(raised.value).splitlines()
    assert first == f"could not write public.t: demo: {error}"
    assert advice in second


@pytest.mark.parametrize(
    ("sample", "line"),
    [
        (SampleRow("update", {"id": "17"}, {"email": "x"}, {"email": None}), "id 17    email 'x' → NULL"),
        (SampleRow("update", {}, {"zip": "007"}, {"zip": "\x1b[2J'"}), r"zip '007' → E'\x1b[2J'''"),
        (SampleRow("insert", {"id": "1"}, {}, {"id": "1", "v": "a" * 50}), f"id 1    comes back: v '{'a' * 40}'…"),
        (SampleRow("delete", {"a": "1", "b": "x"}, {"a": "1", "b": "x"}, {}), "a 1, b 'x'    is removed"),
    ],
)
def test_sample_row_is_one_short_line_that_no_terminal_acts_on(sample: SampleRow, line: str) -> None:
    """The values are users' data."""
    assert sample_text(sample) == line


@pytest.mark.parametrize(
    ("changes", "keepable"),
    [
        ([({1}, {2}), ({1}, {3})], {2, 3}),
        ([({1}, {1})], set[int]()),
        ([({1}, {1, 3}), ({1}, {2})], {2}),
        ([({1, 9}, {2, 9}), ({1, 9}, {3, 9})], {2, 3, 9}),
        ([({1, 2}, {1}), ({1, 2}, {2})], set[int]()),
    ],
)
def test_only_columns_that_leave_something_to_revert_are_offered(
    changes: list[tuple[set[int], set[int]]], keepable: set[int]
) -> None:
    """Column 9 is one that every write changes."""
    assert keepable_columns(changes) == keepable

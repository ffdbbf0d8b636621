"""What the user has asked of a `revert`, whichever rows it takes back."""

from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True)
class Choices:
    """The options of the command."""

    applies: bool = False
    skips_conflicts: bool = False
    trusts_owners: bool = False
    excepted: tuple[str, ...] = ()
    """Tables, as typed."""
    whole_rows: bool = False
    """A table that has gained a column since is refused."""
    kept_columns: tuple[str, ...] = ()
    """Columns, as typed, that keep their present values in updated rows."""
    seconds: float = 600
    """To wait for each branch."""
    print_sql: Callable[[str], None] | None = None
    """Gets each line of a preview's statements."""

"""The options of `history --table` and `revert`, for `commands_and_options.py`."""

from click import Argument, Parameter

from lakebase_operator.cli.parsing import option, value


def table_history_options() -> list[Parameter]:
    """Returns the options that choose a table, and some of its transactions."""
    return [
        option("--table", "TABLE", "list every transaction that changed this table, however small"),
        option(
            "--key",
            "KEY",
            "with --table: only transactions that changed a row with this primary key, or with COLUMN=VALUE; "
            "repeatable for several columns",
            multiple=True,
        ),
        option(
            "--min-rows rows_min",
            "N",
            "with --table: only transactions that changed at least N of its rows",
            type=value("rows"),
        ),
        option(
            "--database",
            "NAME",
            "the database that contains the table given with --table (default: the application's database)",
        ),
    ]


def revert_parameters(moments: str) -> list[Parameter]:
    """Returns what says which rows go back, and how. moments: the ways to write one."""
    return [
        Argument(["transactions"], type=value("transaction"), nargs=-1, metavar="[TRANSACTION]..."),
        option(
            "--where conditions",
            "CONDITION",
            "instead of transactions: return the rows that meet this SQL condition, such as 'tenant_id = 7', "
            "and the rows that refer to them, to the moment of --to or --before; repeatable",
            multiple=True,
        ),
        option("--to", "MOMENT", f"with --where: {moments}"),
        option(
            "--before",
            "TRANSACTION",
            "with --where: the moment just before this transaction committed",
            type=value("transaction"),
        ),
        option("--database", "NAME", "with --where: the database (default: the application's database)"),
        option(
            "--with-shared takes_shared",
            "",
            "with --where: also take back rows that have moved between customers, or refer to rows of several",
        ),
        option("--apply applies", "", "change the rows; without it, only show what would be undone"),
        option(
            "--skip-conflicts skips_conflicts",
            "",
            "skip the rows that conflict with later changes, and undo the others",
        ),
        option("--except excepted", "TABLE", "do not revert the rows of this table; repeatable", multiple=True),
        option(
            "--keep-column kept_columns",
            "COLUMN",
            "leave this column of updated rows as it is now, such as updated_at, so that later writes to it are no conflict; "
            "repeatable",
            multiple=True,
        ),
        option("--whole-rows whole_rows", "", "restore only whole rows: refuse a table that has gained a column since"),
        option("--sql prints_sql", "", "print the SQL statements of the preview, for a review"),
        option(
            "--trust-owners trusts_owners",
            "",
            "proceed even if the tables have different owners, or FORCE ROW LEVEL SECURITY; "
            "functions in their constraints and indexes then run with the privileges of all these owners, and see all rows",
        ),
    ]

"""Random statements on a table with children, a hypertable and a table of pg_partman. Knows nothing about servers.

The judge needs no extension: it has plain tables, since the application must see the same rows however they are divided.
A customer's statements read and write only its own rows, so they can run in any order with those of others.
"""

from collections.abc import Iterator
from itertools import count
from random import Random

CUSTOMERS = (1, 2, 3)
TABLES = ("inherited", "hyper", "managed")
SEEN = (
    *(f"SELECT t::text FROM {table} t" for name in TABLES for table in (name, f"{name}_notes")),
    "SELECT (retention, automatic_maintenance)::text FROM part_config",
)
"""What the application sees."""
EARLY_DAYS, LATE_DAYS = 2, 6
WRONG_SETTINGS = "UPDATE part_config SET retention = '400', automatic_maintenance = 'off'"

_COLUMNS = "(id int, day int, tenant_id int, word text, PRIMARY KEY (id, day))"
# Notes lack the customer's column, and follow by their foreign keys. An inherited table cannot be referred to.
_NOTES = """
CREATE TABLE hyper_notes (id int, day int, FOREIGN KEY (id, day) REFERENCES hyper);
CREATE TABLE managed_notes (id int, day int, FOREIGN KEY (id, day) REFERENCES managed);
CREATE TABLE inherited_notes (id int, day int, tenant_id int)
"""
_PLAIN = f"CREATE TABLE inherited {_COLUMNS}; CREATE TABLE hyper {_COLUMNS};"
OURS = f"""
{_PLAIN} CREATE TABLE managed {_COLUMNS} PARTITION BY RANGE (day);
SELECT create_hypertable('hyper', by_range('day', 1)), create_parent('public.managed', 'day', '2');
{_NOTES}
"""
JUDGES = f"""
{_PLAIN} CREATE TABLE managed {_COLUMNS}; {_NOTES};
CREATE TABLE part_config AS SELECT NULL::text AS retention, 'on' AS automatic_maintenance
"""
MAINTENANCE = "SELECT run_maintenance('public.managed')"


def children(random: Random, days: range) -> str:
    """Returns statements that give `inherited` a child for each day. Some have a column of their own, or are grandchildren."""
    return ";".join(
        f"CREATE TABLE inherited_{day} ({random.choice(['', 'extra int, '])}PRIMARY KEY (id, day)) "
        f"INHERITS ({random.choice(['inherited', 'inherited_0']) if day else 'inherited'})"
        for day in days
    )


def statements(random: Random, customer: int, days: int) -> Iterator[str]:
    """Yields a customer's transactions without end. Rows move between days, and keys are deleted and taken again."""
    ids = count(customer * 1_000_000 + days * 1000)
    while True:
        for table in random.sample(TABLES, len(TABLES)):
            day, word = random.randrange(days), random.randrange(10**9)
            into = f"INSERT INTO {table}{f'_{day}' * (table == 'inherited')} (id, day, tenant_id, word)"
            own = f"(SELECT id FROM {table} WHERE tenant_id = {customer} ORDER BY md5(id || '{word}') LIMIT 1)"
            removing = f"DELETE FROM {table}_notes WHERE id = {own};"
            removing += f"WITH gone AS (DELETE FROM {table} WHERE id = {own} RETURNING *)"
            tenant = ", tenant_id" * (table == "inherited")
            yield f"{into} VALUES ({next(ids)}, {day}, {customer}, 'new'), ({next(ids)}, {day}, {customer}, 'new')"
            yield from random.sample(
                [
                    f"UPDATE {table} SET word = '{word}' WHERE id = {own}",
                    f"INSERT INTO {table}_notes SELECT id, day{tenant} FROM {table} WHERE id = {own}",
                    f"{removing} {into} SELECT id, {day}, tenant_id, word || ' moved' FROM gone",
                    f"{removing} SELECT",
                ],
                3,
            )

"""Random DDL and changes of rights and roles, for a database that is migrating. Knows nothing of how `migrate` finds them."""

from random import Random

TABLES = ("ant", "bee")
SCHEMA = """
create role clerk login password 'first' in role reader; create role auditor; comment on role auditor is 'reads; all';
set role shop;
create type mood as enum ('calm', 'wild');
create domain amount as int default 1;
create sequence tickets;
create function payroll() returns int language sql security definer as 'select 1';
create function keep() returns trigger language plpgsql as 'begin return new; end';
""" + "".join(
    f"""create table {it} (id serial primary key, a amount, b int, m mood default 'calm',
          at timestamptz default '2020-01-01 0:0+9', kind varchar(9) default 'x' check (kind in ('x', 'y')));
        insert into {it} (a, b) select i, -i from generate_series(1, 50) i;
        create view {it}s as select id, kind from {it} where id between 1 and 9 and kind <> 'y';"""
    for it in TABLES
)
"""For the superuser. A restore changes the text of the checks and the views, and a dump that of the time."""

# Each can be made again and again, in any order. {t} is a table, {n} a new number, and {r} a role.
_CHANGES = (
    "alter table {t} add c{n} uuid default gen_random_uuid()",
    "alter table {t} add c{n} timestamptz default now()",
    "alter table {t} add c{n} serial",
    "alter table {t} alter b type bigint using (random() * 1e6)::int",
    "alter table {t} drop b; alter table {t} add b int default {n}",
    "alter table {t} alter b set default {n}",
    "alter table {t} alter b set statistics {n}",
    "alter table {t} set (fillfactor = {n}, toast.autovacuum_enabled = off)",
    "alter table {t} add constraint k{n} check (id > -{n}) not valid",
    "alter table {t} enable row level security; create policy p{n} on {t} using (id > -{n})",
    "create index i{n} on {t} (id, kind)",
    "create statistics s{n} on id, kind from {t}",
    "create trigger g{n} before update on {t} for each row execute function keep()",
    "create table t{n} (id int primary key, u uuid); insert into t{n} values (1, gen_random_uuid());"
    "alter table t{n} owner to shop",
    "create or replace view {t}s as select id, kind from {t} where id > {n}",
    "create or replace function payroll() returns int language sql security definer as 'select {n}'",
    "create type y{n} as (a int); create cast (y{n} as int) with inout",
    "create text search configuration f{n} (copy = simple)",
    'create collation o{n} from "C"',
    "create schema h{n} authorization shop",
    "alter type mood add value 'v{n}'",
    "alter domain amount set default {n}",
    "alter sequence tickets cache {n}",
    "alter sequence tickets owned by {t}.id",
    "comment on column {t}.id is 'number {n}'",
    "truncate {t}",
    "cluster {t} using {t}_pkey",
    "revoke execute on function payroll() from public",
    "revoke delete on {t} from shop",
    "grant select, update (kind) on {t} to {r}",
    "revoke all on {t} from {r}",
    "grant create on schema public to {r}",
    "alter default privileges for role shop grant select on tables to {r}",
    "revoke temporary on database shop from public",
    "grant create on database shop to {r}",
    "alter database shop set work_mem = '{n}MB'",
    "comment on database shop is 'number {n}'",
    "alter role {r} in database shop set work_mem = '{n}MB'",
    "alter role {r} set work_mem = '{n}MB'",
    "alter role {r} reset all",
    "alter role {r} nologin",
    "alter role {r} createdb connection limit {n}",
    "alter role {r} valid until '20{n}-01-01 0:0+0'",
    "alter role {r} password 'md5000000000000000000000000000000{n}'",
    "comment on role {r} is 'number {n}'",
    "revoke reader from {r}",
    "grant pg_monitor to {r}",
    "grant set on parameter log_statement to {r}",
    "create role r{n} login in role reader",
)
_TAKEN_BACK = (
    "alter table {t} alter a type bigint using (random() * 1e6)::int; alter table {t} alter a type amount",
    "alter table {t} rename a to z; alter table {t} rename b to a; alter table {t} rename z to b; update {t} set id = id;"
    "alter table {t} rename a to z; alter table {t} rename b to a; alter table {t} rename z to b",
    "alter type mood rename value 'calm' to 'z'; alter type mood rename value 'wild' to 'calm';"
    "alter type mood rename value 'z' to 'wild'; update {t} set id = id; alter type mood rename value 'calm' to 'z';"
    "alter type mood rename value 'wild' to 'calm'; alter type mood rename value 'z' to 'wild'",
)


class Changes:
    """Draws statements for a superuser. There are numbers for 80 of them."""

    def __init__(self, random: Random) -> None:
        self._random, self._numbers = random, iter(range(20, 100))

    def lasting(self) -> str:
        """Returns a change that usually shows in a dump."""
        return self._filled(self._random.choice(_CHANGES))

    def taken_back(self) -> str:
        """Returns changes after which the dump is as before, but which give other rows than the stream carries."""
        return self._filled(self._random.choice(_TAKEN_BACK))

    def writes(self) -> str:
        """Returns an insert and an update."""
        return self._filled("insert into {t} (a) values (7); update {t} set a = a + 1 where id % 7 = 0", number=0)

    def _filled(self, template: str, number: int | None = None) -> str:
        table, role = self._random.choice(TABLES), self._random.choice(("clerk", "auditor"))
        return template.format(t=table, r=role, n=next(self._numbers) if number is None else number)

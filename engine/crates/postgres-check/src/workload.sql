-- The workload of the check, for single-user mode: each line is one query. Every record carries page images, so tables are small,
-- and wide keys make indexes split early. It needs no extension, which a PostgreSQL may lack.
copy (select pg_read_binary_file('/proc/self/exe')) to '/proc/self/cwd/program' (format binary)
create function wide(i int, n int) returns text language sql immutable return (select string_agg(md5(i || '.' || g), '') from generate_series(1, n) g)

-- Heaps: inserts, updates, locks, pruning, freezing, the visibility map, truncation.
create table t (i int primary key, k int, t text) with (fillfactor = 70)
insert into t select g, g % 10, repeat('x', g) from generate_series(1, 150) g
vacuum (freeze) t
select i from t where i = 150 for share
update t set t = t || 'y' where i % 3 = 0
vacuum t
update t set i = -i, t = repeat('z', 1500) where i % 17 = 0
vacuum t
delete from t where i % 11 = 0
begin; savepoint a; select i from t where i between 1 and 9 for key share; savepoint b; update t set k = 0 where i between 1 and 5; rollback to b; update t set k = 1 where i = 7; commit
insert into t values (1, 1, 'conflict'), (200, 1, 'new') on conflict (i) do update set k = excluded.k
begin; update t set t = 'prepared' where i = 2; create table prepared (i int); prepare transaction 'p'
select i from t where i = 2 for key share
commit prepared 'p'
begin; drop table prepared; prepare transaction 'q'
rollback prepared 'q'
begin; insert into t values (300, 0, 'aborted'); rollback
delete from t where i > 40 or i < 0
vacuum (freeze) t
insert into t values (400, 0, 'again')
copy (select g, 0, repeat('c', 100) from generate_series(500, 650) g) to '/proc/self/cwd/rows'
vacuum t
copy t from '/proc/self/cwd/rows'
begin; create table frozen (like t); copy frozen from '/proc/self/cwd/rows' (freeze); commit
alter table frozen replica identity full
update frozen set t = wide(i, 200) where i < 503
delete from frozen where i < 506
vacuum full frozen
truncate frozen
create table parted (i int) partition by list (i); create table parted_1 partition of parted for values in (1); create table parted_2 partition of parted default
insert into parted values (1); update parted set i = 2
create sequence s; select nextval('s') from generate_series(1, 70); select setval('s', 1000)
create unlogged table unlogged (i serial); create index on unlogged using hash (i)

-- B-trees: splits on three levels, deduplication, deletion of entries and of pages.
create table sorted (i int, t text); create index on sorted (t)
insert into sorted select g, wide(g, 40) from generate_series(1, 80) g
delete from sorted where i > 2
vacuum sorted
create table same (i int, k int); insert into same select g, 0 from generate_series(1, 5) g; create index on same ((wide(k, 10)))
insert into same select g, g % 2 from generate_series(1, 60) g
delete from same where i % 3 = 0
vacuum same
insert into same select g, g % 2 from generate_series(1, 20) g

-- Hash: splits of buckets, and overflow pages that come and go.
create table hashed (k int); create index on hashed using hash (k) with (fillfactor = 10)
insert into hashed select case when g < 430 then 5 else g end from generate_series(1, 470) g
delete from hashed where k = 5
vacuum hashed

-- GIN: the tree of entries, a posting tree, the pending list.
create table words (i int, a text[]); insert into words select g, '{a}' from generate_series(1, 3) g
create index on words using gin (a) with (fastupdate = off); create index on words using gin (a) with (fastupdate = on)
insert into words select g, array['a', wide(g, 20)] from generate_series(1, 40) g
vacuum words
delete from words where i % 2 = 0
vacuum words
copy (select g, '{1}' from generate_series(1, 4000) g) to '/proc/self/cwd/rows'
create table posted (i int, a int[]); copy posted from '/proc/self/cwd/rows'; create index on posted using gin (a) with (fastupdate = off)
delete from posted where i between 100 and 110
vacuum (index_cleanup on) posted
insert into posted select g, '{1}' from generate_series(1, 5) g

-- GiST, SP-GiST and BRIN.
create table placed (i int, p point, t text); create index on placed using gist (p) include (t); create index on placed using spgist (t)
insert into placed select g, point(g, g % 7), repeat('ab', g % 5) || wide(g, 15) from generate_series(1, 120) g
delete from placed where i < 90
vacuum placed
insert into placed select g, point(g, 3), wide(g, 15) from generate_series(1, 20) g
create table ranges (t text); create index on ranges using brin (t) with (pages_per_range = 1)
insert into ranges select wide(g, 10 + g % 20) from generate_series(1, 60) g
select brin_summarize_new_values('ranges_t_idx'), brin_desummarize_range('ranges_t_idx', 1)
insert into ranges select repeat('z', g) || wide(g, 30) from generate_series(1, 10) g
vacuum ranges

-- What lies beside relations.
reindex index pg_database_oid_index
select pg_replication_origin_create('o'), pg_replication_origin_advance('o', '1/0'), pg_replication_origin_drop('o')
select pg_logical_emit_message(true, 'check', 'message'), pg_create_restore_point('check'), pg_log_standby_snapshot()
create database copied strategy file_copy
checkpoint
drop database copied
drop table t, sorted

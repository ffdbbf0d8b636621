//! A server whose relation files are holes; blocks are fetched when they are read, and evicted again.

use crate::{
    PATIENCE, WATCH,
    client::Client,
    cluster::{Cluster, Server, command, programs, signal},
    pages::{BASE, Options, Pages, path_of},
    soak::amount,
    within,
};
use std::{os::fd::AsRawFd, path::PathBuf, sync::OnceLock, time::Duration};
use vfs_abi::{
    EXIT_REFUSED, ROLE_WRITER,
    blocks::{ENV_BLOCKS, ENV_BLOCKS_DOORBELL, FileKey, Kind},
};

/// Rows of the table that most tests read.
const ROWS: u32 = 30_000;

/// Copies a cluster with some data, turns the copy's relation files into holes, and starts its server.
fn emptied(name: &str, settings: &[&str], options: Options) -> (Pages, Server) {
    static TEMPLATE: OnceLock<PathBuf> = OnceLock::new();
    let template = TEMPLATE.get_or_init(make_template);
    let mut cluster = Cluster::copy_of(template, name, ROLE_WRITER).set("shared_buffers=1MB");
    for setting in settings {
        cluster = cluster.set(setting);
    }
    let pages = Pages::attach_copy(&mut cluster, template.clone(), options);
    (pages, cluster.start())
}

/// Returns the PGDATA of a stopped server with the tables `t` and `u`.
fn make_template() -> PathBuf {
    let mut server = Cluster::new("tables", ROLE_WRITER).set("shared_buffers=1MB").start();
    let mut client = server.connect();
    client.query(&format!(
        "CREATE TABLE t AS SELECT n AS id, n % 100 AS part, repeat('x', 100) AS filler FROM generate_series(1, {ROWS}) n"
    ));
    client.query("CREATE INDEX t_id ON t (id)");
    client.query("CREATE INDEX t_part ON t USING gin ((ARRAY[part]))");
    client.query("CREATE UNLOGGED TABLE u (id int PRIMARY KEY, filler text)");
    client.query("INSERT INTO u SELECT n, repeat('y', 100) FROM generate_series(1, 5000) n");
    client.query("VACUUM ANALYZE t");
    client.query("CREATE EXTENSION amcheck");
    client.query("CREATE EXTENSION pg_prewarm");
    drop(client);
    server.stop();
    server.into_cluster().into_template("tables")
}

/// Runs a query; an error with a text if it fails or returns another value than expected.
fn expect(client: &mut Client, sql: &str, expected: &str) -> Result<(), String> {
    let rows = client.try_query(sql).map_err(|error| format!("{sql}: {error}"))?;
    let found = rows.first().and_then(|row| row.first()).cloned().unwrap_or_default();
    if found == expected { Ok(()) } else { Err(format!("{sql}: {found} instead of {expected}")) }
}

fn run(client: &mut Client, sql: &str) -> Result<(), String> {
    client.try_query(sql).map(drop).map_err(|error| format!("{sql}: {error}"))
}

/// Runs everything that creates, changes, truncates, copies or removes relation files, with queries whose answers are known.
fn exercise(server: &Server) -> Result<(), String> {
    let mut client = Client::try_connect(&server.socket()).map_err(|error| error.to_string())?;
    let c = &mut client;
    let sum = u64::from(ROWS) * (u64::from(ROWS) + 1) / 2;
    expect(c, "SELECT sum(id) FROM t", &sum.to_string())?;
    expect(c, "SELECT count(*) FROM u", "0")?;
    run(c, "SET enable_seqscan = off")?;
    expect(c, "SELECT filler FROM t WHERE id = 12345", &"x".repeat(100))?;
    expect(c, "SELECT count(*) FROM t WHERE ARRAY[part] @> ARRAY[7]", "300")?;
    run(c, "RESET enable_seqscan")?;

    // Update, move and remove rows; VACUUM changes the visibility map.
    run(c, "UPDATE t SET part = part + 1 WHERE id % 3 = 0")?;
    run(c, "DELETE FROM t WHERE id % 5 = 0")?;
    run(c, "VACUUM (FREEZE) t")?;
    let left = ROWS - ROWS / 5;
    expect(c, "SELECT count(*) FROM t", &left.to_string())?;
    run(c, "SET enable_seqscan = off; SET enable_bitmapscan = off")?;
    expect(c, "SELECT count(*) FROM t WHERE id > 0", &left.to_string())?;
    run(c, "RESET enable_seqscan; RESET enable_bitmapscan")?;
    run(c, "CHECKPOINT")?;

    // Truncate the table's file in place, then let it grow.
    run(c, &format!("DELETE FROM t WHERE id > {}", ROWS / 2))?;
    run(c, "VACUUM t")?;
    run(c, &format!("INSERT INTO t SELECT n, 1, 'new' FROM generate_series({}, {}) n", ROWS + 1, 2 * ROWS))?;
    let kept = ROWS / 2 - ROWS / 2 / 5 + ROWS;
    expect(c, "SELECT count(*) FROM t", &kept.to_string())?;
    run(c, "REINDEX TABLE t")?;
    run(c, "SELECT bt_index_check('t_id', true)")?;
    run(c, "REINDEX TABLE pg_class")?;
    run(c, "VACUUM FULL pg_proc")?;

    // Create relation files with new and with reused numbers.
    run(c, "CREATE TABLE v AS SELECT * FROM t")?;
    run(c, "TRUNCATE v")?;
    run(c, "INSERT INTO v SELECT * FROM t")?;
    run(c, "CREATE INDEX ON v USING gist (point(id, part))")?;
    run(c, "CREATE INDEX ON v USING spgist (point(id, part))")?;
    run(c, "CREATE INDEX ON v USING hash (id)")?;
    run(c, "CREATE INDEX ON v USING brin (id)")?;
    run(c, "CHECKPOINT")?;
    run(c, "SET enable_seqscan = off")?;
    expect(c, "SELECT count(*) FROM v WHERE point(id, part) <@ box '(0,-1),(1000000,1000)'", &kept.to_string())?;
    expect(c, &format!("SELECT part FROM v WHERE id = {}", ROWS + 5), "1")?;
    run(c, "RESET enable_seqscan")?;
    run(c, "DROP TABLE v")?;
    run(c, "CHECKPOINT")?;

    // Unlogged relations have pages that are in no WAL.
    run(c, "INSERT INTO u SELECT n, 'u' FROM generate_series(1, 3000) n")?;
    run(c, "CREATE UNLOGGED TABLE w AS SELECT * FROM t")?;
    run(c, "CREATE INDEX w_id ON w (id)")?;
    run(c, "CHECKPOINT")?;
    expect(c, "SELECT count(*) FROM w", &kept.to_string())?;
    expect(c, "SELECT count(*) FROM u", "3000")?;
    run(c, "SELECT bt_index_check('w_id', true)")?;

    // Copy whole databases, block by block and file by file.
    run(c, "CREATE DATABASE logged TEMPLATE template0 STRATEGY wal_log")?;
    run(c, "CREATE DATABASE copied TEMPLATE template0 STRATEGY file_copy")?;
    for database in ["logged", "copied"] {
        let mut other = Client::try_connect_to(&server.socket(), database).map_err(|error| error.to_string())?;
        expect(&mut other, "SELECT count(*) > 3000 FROM pg_proc", "t")?;
        run(&mut other, "CREATE TABLE x AS SELECT n FROM generate_series(1, 1000) n")?;
        run(&mut other, "VACUUM FREEZE")?;
        run(&mut other, "CHECKPOINT")?;
        expect(&mut other, "SELECT count(*) FROM x", "1000")?;
    }
    expect(c, "SELECT sum(id) FROM t WHERE part = 1 AND id > 30000", "1350015000")?;
    run(c, "SELECT bt_index_check('t_id', true)")
}

/// Runs [`exercise`] over holes while a second session reads.
fn lives(name: &str, settings: &[&str], options: Options) -> Pages {
    let (pages, mut server) = emptied(name, settings, options);
    let socket = server.socket();
    let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let reader = {
        let stop = stop.clone();
        std::thread::spawn(move || {
            let mut client = Client::try_connect(&socket).unwrap();
            let mut reads = 0;
            while !stop.load(std::sync::atomic::Ordering::SeqCst) {
                client.query("SELECT count(*) FROM pg_proc JOIN pg_depend ON objid = pg_proc.oid");
                client.query("SELECT count(*) FROM pg_class, pg_attribute WHERE attrelid = pg_class.oid");
                reads += 1;
            }
            reads
        })
    };
    let result = exercise(&server);
    stop.store(true, std::sync::atomic::Ordering::SeqCst);
    assert!(reader.join().unwrap() > 0);
    assert_eq!(Ok(()), result, "{:?}", pages.counters());
    // Checked before the stop, which rightly fails the read of an autovacuum worker that waits for a block.
    assert!(!server.log_has("could not read block"));
    server.stop();
    assert!(!server.log_has("PANIC"));
    let counters = pages.counters();
    assert!(counters.fills > 500 && counters.hits > counters.fills, "{counters:?}");
    println!("{name}: {counters:?}");
    pages
}

#[test]
fn absent_blocks_are_fetched_when_they_are_read() {
    let pages = lives("fills", &[], Options::default());
    assert_eq!(0, pages.counters().evictions);
}

/// Every clean block is evicted after each access, so that every read has to fetch its block.
#[test]
fn database_works_when_every_clean_block_is_evicted() {
    let options = Options { evict_always: true, ..Options::default() };
    let pages = lives("always", &[], options);
    let counters = pages.counters();
    assert!(counters.evictions > 5_000, "{counters:?}");
}

/// The cache is far smaller than the data, so written blocks are evicted, too.
#[test]
fn database_works_in_a_small_cache() {
    let options = Options { commit_lsn: u64::MAX, present_max: 200, ..Options::default() };
    let pages = lives("small", &["autovacuum=on"], options);
    let counters = pages.counters();
    assert!(counters.evictions > 5_000, "{counters:?}");
}

/// The horizon keeps written blocks from being evicted too early. Without it, blocks come back as they were at the base backup.
#[test]
fn without_horizons_written_blocks_are_lost() {
    let options = Options { evict_always: true, commit_lsn: u64::MAX, ..Options::default() };
    let (pages, server) = emptied("planted", &[], options);
    let result = exercise(&server);
    assert!(result.is_err(), "nothing noticed that {} blocks were evicted", pages.counters().evictions);
}

/// A page that cannot be fetched fails only the query that reads it.
#[test]
fn failed_fill_fails_only_one_query() {
    let (pages, mut server) = emptied("eio", &[], Options::default());
    let mut client = server.connect();
    // Fetch the pages that the error messages themselves need.
    assert!(client.try_query("SELECT 1/0").is_err());
    client.value("SELECT count(*) FROM pg_class WHERE relname = 't'");

    pages.fail(true);
    let error = client.try_query("SELECT sum(id) FROM t").unwrap_err().to_string();

    assert!(error.contains("could not read block") && error.contains("Input/output error"), "{error}");
    assert!(pages.counters().failures > 0);
    pages.fail(false);
    assert_eq!(ROWS.to_string(), client.value("SELECT count(*) FROM t"));
    assert!(server.runs());
}

/// A user or a timeout can cancel a statement that waits for a page; the session goes on.
#[test]
fn waiting_read_can_be_cancelled() {
    let (pages, mut server) = emptied("cancel", &[], Options::default());
    let mut client = server.connect();
    // Fetch the pages that the statements below need besides the table.
    client.query("SET statement_timeout = '1h'; EXPLAIN SELECT sum(id) FROM t");
    client.query("SELECT sum(id), count(*) FROM t WHERE ctid = '(0,1)'; SET statement_timeout = 0");
    assert!(client.try_query("SELECT 1/0").is_err());
    pages.hold(true);
    let waits = pages.counters().waits;
    client.send("SELECT sum(id) FROM t");
    assert!(within(PATIENCE, || pages.counters().waits > waits));
    assert_eq!(None, client.bytes_within(WATCH));

    let cancelled_at = std::time::Instant::now();
    signal(client.pid, libc::SIGINT);

    let error = client.answer().unwrap_err().to_string();
    assert!(error.contains("could not read block") && error.contains("Operation canceled"), "{error}");
    assert!(
        cancelled_at.elapsed().as_secs() >= 1,
        "a page that comes in time lets PostgreSQL report the cancel itself"
    );
    assert_eq!("1", client.value("SELECT 1"));
    client.query("SET statement_timeout = '2s'");
    let error = client.try_query("SELECT sum(id) FROM t").unwrap_err().to_string();
    assert!(error.contains("Operation canceled"), "{error}");
    client.query("SET statement_timeout = 0");
    pages.hold(false);
    assert_eq!(ROWS.to_string(), client.value("SELECT count(*) FROM t"));
    assert!(server.runs());
}

/// While the page service is away, only a request to terminate the backend ends the wait of its query.
#[test]
fn waiting_read_can_be_terminated() {
    let (pages, mut server) = emptied("terminate", &[], Options::default());
    let mut client = server.connect();
    client.value("SELECT count(*) FROM pg_class WHERE relname = 't'");
    pages.hold(true);
    client.send("SELECT sum(id) FROM t");
    assert_eq!(None, client.bytes_within(WATCH));

    signal(client.pid, libc::SIGTERM);

    assert!(within(PATIENCE, || !crate::cluster::lives(client.pid)));
    pages.hold(false);
    assert_eq!(ROWS.to_string(), server.connect().value("SELECT count(*) FROM t"));
    assert!(server.runs());
}

/// While the page service is away, a query waits instead of failing.
#[test]
fn read_goes_on_when_the_page_service_returns() {
    let (pages, server) = emptied("returns", &[], Options::default());
    let mut client = server.connect();
    pages.hold(true);
    client.send("SELECT count(*) FROM t");
    assert_eq!(None, client.bytes_within(WATCH));
    pages.hold(false);
    assert_eq!(vec![vec![ROWS.to_string()]], client.answer().unwrap());
}

/// PostgreSQL gives the programs that it starts the library, so that they cannot read holes, but neither its settings nor its
/// descriptors.
#[test]
fn started_programs_may_not_open_relation_files() {
    let (_pages, server) = emptied("guard", &[], Options::default());
    let mut client = server.connect();
    client.query("CREATE TEMP TABLE output (line text)");
    let path = client.value("SELECT pg_relation_filepath('t')");
    let script = format!("env | grep ^LAKEBASE_VFS | cut -d = -f 1; ls -l /proc/self/fd; cat {path} || echo refused");
    client.query(&format!("COPY output FROM PROGRAM '{script}'"));

    let lines: Vec<String> = client.query("SELECT line FROM output").into_iter().flatten().collect();

    assert_eq!(
        (Some("LAKEBASE_VFS_GUARDED"), Some("refused")),
        (lines.first().map(|l| &**l), lines.last().map(|l| &**l))
    );
    assert!(!lines.iter().any(|line| line.contains("eventfd") || line.contains("memfd")), "{lines:?}");
    assert!(server.log_has("programs may not open it"));
}

fn file_of(client: &mut Client, relation: &str) -> FileKey {
    let number = |text: String| text.parse().unwrap();
    FileKey {
        tablespace: 1663,
        database: number(client.value("SELECT oid FROM pg_database WHERE datname = current_database()")),
        relation: number(client.value(&format!("SELECT pg_relation_filenode('{relation}')"))),
        fork: 0,
        segment: 0,
    }
}

/// Fetches the pages that `pg_prewarm` itself reads: its plan, its function, its library, and the catalog entry of `t`.
fn warm_prewarm(client: &mut Client) {
    client.query("SELECT pg_prewarm('pg_am', 'prefetch')");
    client.query("SELECT pg_prewarm('t', 'prefetch', 'main', 0, 0)");
}

/// Prefetched blocks are requested without waiting, as many as fit into the ring.
#[test]
fn prefetch_does_not_wait() {
    let (pages, server) = emptied("prefetch", &[], Options::default());
    let mut client = server.connect();
    let key = file_of(&mut client, "t");
    warm_prewarm(&mut client);
    client.query("EXPLAIN ANALYZE SELECT count(*) FROM t WHERE ctid < '(1,1)'");
    client.query("EXPLAIN SELECT count(filler) FROM t");
    let file = pages.map.find_file(&key, &crate::pages::Futexes).unwrap();
    pages.hold(true);
    let blocks: u32 = client.value("SELECT pg_prewarm('t', 'prefetch')").parse().unwrap();
    let count = |kind| (0..blocks).filter(|block| pages.map.kind_of(file, *block) == kind).count();
    assert!(count(Kind::Filling) > 400 && count(Kind::Absent) == 0, "{blocks} blocks, {:?}", pages.counters());
    pages.hold(false);

    assert!(within(PATIENCE, || count(Kind::Present) == blocks as usize));
    let before = pages.counters().waits;
    assert_eq!(ROWS.to_string(), client.value("SELECT count(filler) FROM t"));
    // The scan waits for no block of the table; its plan may need a few of the catalog.
    assert!(pages.counters().waits - before < 20, "{:?}", pages.counters());
}

/// Pages that were requested before a table was dropped arrive late, and must not create its file again.
#[test]
fn late_fill_does_not_restore_a_dropped_table() {
    let (pages, server) = emptied("late", &[], Options::default());
    let mut client = server.connect();
    let key = file_of(&mut client, "t");
    warm_prewarm(&mut client);
    // Fetch everything that DROP TABLE reads.
    client.query("BEGIN; DROP TABLE t; ROLLBACK");
    pages.hold(true);
    client.query("SELECT pg_prewarm('t', 'prefetch')");
    let asked = pages.counters();
    client.query("DROP TABLE t");
    pages.hold(false);

    client.query("CREATE TABLE other AS SELECT * FROM pg_proc");
    let path = server.cluster.pgdata().join(path_of(&key));
    // PostgreSQL keeps the empty file until the next checkpoint, so that its number is not reused.
    assert_eq!(0, std::fs::metadata(&path).unwrap().len());
    assert!(asked.prefetches > 400 && pages.counters().fills < asked.prefetches + asked.fills);
    client.query("CHECKPOINT");
    assert!(!path.exists());
    assert_eq!(None, pages.map.find_file(&key, &crate::pages::Futexes));
}

/// VACUUM changes a page without changing the LSN in it, but the horizon rises.
#[test]
fn horizon_covers_changes_without_a_new_page_lsn() {
    let (pages, server) = emptied("horizon", &[], Options::default());
    let mut client = server.connect();
    let key = file_of(&mut client, "t");
    let file = pages.map.find_file(&key, &crate::pages::Futexes).unwrap();
    assert_eq!(BASE, pages.map.horizon_of(file, 0));
    client.query("SELECT count(*) FROM t; CHECKPOINT");
    client.query("UPDATE t SET part = 0 WHERE id = 1");
    let before = client.value("SELECT pg_current_wal_insert_lsn()");
    client.query("CHECKPOINT");
    let horizon = pages.map.horizon_of(file, 0);
    let (high, low) = before.split_once('/').unwrap();
    let insert = u64::from_str_radix(high, 16).unwrap() << 32 | u64::from_str_radix(low, 16).unwrap();
    assert!(horizon >= insert - 40, "{horizon:x} {insert:x}");
    assert_eq!(Kind::Present, pages.map.kind_of(file, 0));
}

/// VACUUM marks a page as all-visible without changing the LSN in it, and also marks it in the visibility map. Then the page is
/// evicted and fetched again. If it comes back without the mark, the next DELETE does not clear the visibility map, and
/// index-only scans return the deleted row for ever. Returns how often such a scan finds the row.
fn index_only_trap(trusts_page_lsn: bool) -> String {
    let mut server = Cluster::new("trap", ROLE_WRITER).start();
    let mut client = server.connect();
    client.query("CREATE TABLE t (id int); CREATE INDEX t_id ON t (id)");
    client.query("CREATE EXTENSION pg_buffercache");
    drop(client);
    server.stop();
    // Switch checksums off: with them or `wal_log_hints`, VACUUM would change the page's LSN.
    crate::cluster::run(
        command(programs().join("pg_checksums")).args(["--disable", "--no-sync", "-D"]).arg(server.cluster.pgdata()),
    );
    let options = Options { commit_lsn: u64::MAX, trusts_page_lsn, ..Options::default() };
    let pages = Pages::attach(&mut server.cluster, options);
    let server = server.restart();
    let mut client = server.connect();
    let key = file_of(&mut client, "t");
    let file = pages.map.find_file(&key, &crate::pages::Futexes).unwrap();
    let evict = |client: &mut Client| {
        client.query("CHECKPOINT");
        client.query(&format!(
            "SELECT pg_buffercache_evict(bufferid) FROM pg_buffercache WHERE relfilenode = {} AND relforknumber = 0",
            key.relation
        ));
        pages.empty(|| pages.map.kind_of(file, 0) == Kind::Absent);
    };
    client.query("INSERT INTO t SELECT n FROM generate_series(1, 100) n");
    client.query("SELECT count(*) FROM t");
    evict(&mut client);
    client.query("VACUUM t");
    evict(&mut client);
    client.query("DELETE FROM t WHERE id = 7");
    client.query("SET enable_seqscan = off; SET enable_bitmapscan = off");
    let plan: String = client.query("EXPLAIN SELECT id FROM t WHERE id = 7").concat().concat();
    assert!(plan.contains("Index Only Scan"), "{plan}");
    client.value("SELECT count(id) FROM t WHERE id = 7")
}

#[test]
fn deleted_rows_stay_deleted_for_index_only_scans() {
    assert_eq!("0", index_only_trap(false));
    assert_eq!("1", index_only_trap(true), "the trap no longer catches anybody: this test looks at nothing");
}

/// Limits the size to which a process of the server can write files.
fn limit_files(pid: &str, bytes: &str) {
    crate::cluster::run(command("prlimit").args(["--pid", pid, &format!("--fsize={bytes}:")]));
}

/// Regression: the disk ran full in the middle of a page. PostgreSQL then wrote the other half by a second call. For that the
/// library fetched the page first, and so overwrote the half that was already written.
#[test]
fn full_disk_leaves_no_half_written_page() {
    // Larger than any other file that the checkpoint writes, so that the limit affects only this one.
    const BLOCK: u32 = 160;
    let mut server = Cluster::new("halves", ROLE_WRITER).set("bgwriter_lru_maxpages=0").start();
    let mut client = server.connect();
    client.query("CREATE EXTENSION pg_buffercache");
    client.query("CREATE TABLE t AS SELECT n AS id, repeat('x', 200) AS filler FROM generate_series(1, 7000) n");
    drop(client);
    server.stop();
    let pages = Pages::attach(&mut server.cluster, Options { commit_lsn: u64::MAX, ..Options::default() });
    let server = server.restart();
    let mut client = server.connect();
    let key = file_of(&mut client, "t");
    let file = pages.map.find_file(&key, &crate::pages::Futexes).unwrap();
    let checkpointer = client.value("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'");
    client.query("SELECT count(*) FROM t; CHECKPOINT");
    client.query(&format!("DELETE FROM t WHERE ctid = '({BLOCK},1)'"));
    pages.empty(|| pages.map.kind_of(file, BLOCK) == Kind::Absent);

    pages.hold(true);
    limit_files(&checkpointer, &(BLOCK * 8192 + 4096).to_string());
    client.send("CHECKPOINT");
    let is_noticed = || server.log_has("could not write block") || pages.map.kind_of(file, BLOCK) == Kind::Filling;
    assert!(within(PATIENCE, is_noticed), "the block was not written");
    limit_files(&checkpointer, "unlimited");
    pages.hold(false);
    let checkpoint = client.answer();

    client.query("CHECKPOINT");
    let buffers = format!("FROM pg_buffercache WHERE relfilenode = {} AND relblocknumber = {BLOCK}", key.relation);
    let evicted = client.value(&format!("SELECT pg_buffercache_evict(bufferid) {buffers}"));
    // PostgreSQL 18 also says whether it had to write the buffer.
    assert!(["t", "(t,f)"].contains(&evicted.as_str()), "{evicted}");
    assert_eq!("6999", client.value("SELECT count(*) FROM t"));
    let error = checkpoint.unwrap_err().to_string();
    assert!(error.contains("checkpoint request failed"), "{error}");
}

/// SIGTERM ends an extension's background worker within the signal handler, wherever it is, unless it brings a handler of its
/// own. The server lives on. The block that the worker was writing stayed claimed, and the next checkpoint never ended.
#[test]
fn worker_terminated_in_a_write_leaves_no_claim() {
    let mut server = Cluster::new("worker", ROLE_WRITER).start();
    let headers = crate::cluster::run(command(programs().join("pg_config")).arg("--includedir-server")).stdout;
    let headers = String::from_utf8(headers).unwrap();
    let worker = server.cluster.directory.0.join("worker.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/worker.c");
    let mut compiler = std::process::Command::new("cc");
    compiler
        .args(["-std=gnu23", "-O2", "-fPIC", "-shared", "-D_GNU_SOURCE", "-I", headers.trim(), "-o"])
        .arg(&worker)
        .arg(source);
    crate::cluster::run(&mut compiler);
    server.stop();
    let _pages = Pages::attach(&mut server.cluster, Options::default());
    let library = server.cluster.directory.0.join(vfs_abi::LIBRARY_FILE);
    let preloaded = format!("{}:{}", library.display(), worker.display());
    server.cluster.set_environment("LD_PRELOAD", Some(&preloaded));
    let mut server = server.restart();
    let mut client = server.connect();
    let worker = worker.display();
    client.query(&format!("CREATE FUNCTION write_by_worker(cstring) RETURNS void LANGUAGE c AS '{worker}'"));
    client.query("CREATE TABLE t AS SELECT n FROM generate_series(1, 1000) n");

    client.query(&format!("SELECT write_by_worker('{worker}')"));

    assert!(server.log_has("terminating background worker \"writer\""), "{}", server.cluster.log());
    client.query("CHECKPOINT");
    assert_eq!("1000", client.value("SELECT count(*) FROM t"));
    assert!(server.runs());
}

/// When a database is dropped, PostgreSQL unlinks its files without emptying them. Freeing their blocks took seconds, in which no
/// process could open a relation file.
#[test]
fn dropped_database_files_are_emptied_before_unlink() {
    let (_pages, server) = emptied("drop", &[], Options::default());
    let mut client = server.connect();
    client.query("CREATE DATABASE gone TEMPLATE template0");
    let mut other = Client::try_connect_to(&server.socket(), "gone").unwrap();
    other.query("CREATE TABLE large AS SELECT n, repeat('x', 1000) AS filler FROM generate_series(1, 5000) n");
    let path = server.cluster.pgdata().join(other.value("SELECT pg_relation_filepath('large')"));
    drop(other);
    let file = std::fs::File::open(&path).unwrap();
    assert!(file.metadata().unwrap().len() > 5_000_000);

    client.query("DROP DATABASE gone");

    assert!(!path.exists());
    assert_eq!(0, file.metadata().unwrap().len());
}

/// A page that was never logged must not be asked of the page service.
#[test]
fn pages_in_no_wal_are_marked() {
    let (pages, server) = emptied("pinned", &[], Options { commit_lsn: u64::MAX, ..Options::default() });
    let mut client = server.connect();
    client.query("CREATE UNLOGGED TABLE n AS SELECT n FROM generate_series(1, 1000) n");
    client.query("CREATE DATABASE copied TEMPLATE template0 STRATEGY file_copy");
    client.query("CHECKPOINT");
    let key = file_of(&mut client, "n");
    let database = client.value("SELECT oid FROM pg_database WHERE datname = 'copied'").parse().unwrap();
    for key in [key, FileKey { database, relation: 1255, ..key }] {
        let file = pages.map.find_file(&key, &crate::pages::Futexes).unwrap();
        assert!(pages.map.word_of(file, 0).is_unlogged(), "{key:?}");
    }
}

/// PostgreSQL logs a sequence only once for 32 values ahead, so the page service's copy has other values. A page that was evicted
/// and fetched again would skip them: the regression suite's test of sequences found 33 instead of 2, in a cache that keeps no
/// clean block.
#[test]
fn written_page_of_a_sequence_is_marked_as_unlogged() {
    let (pages, server) = emptied("sequence", &[], Options { commit_lsn: u64::MAX, ..Options::default() });
    let mut client = server.connect();
    client.query("CREATE SEQUENCE s; CREATE TABLE beside AS SELECT 1 AS n");
    for value in 1..=3 {
        assert_eq!(value.to_string(), client.value("SELECT nextval('s')"));
        client.query("CHECKPOINT");
        let file = pages.map.find_file(&file_of(&mut client, "s"), &crate::pages::Futexes).unwrap();
        assert!(pages.map.word_of(file, 0).is_unlogged());
    }
    // The first page of a table, written by the same checkpoint, is not marked.
    client.query("UPDATE beside SET n = 2; CHECKPOINT");
    let file = pages.map.find_file(&file_of(&mut client, "beside"), &crate::pages::Futexes).unwrap();
    let word = pages.map.word_of(file, 0);
    assert_eq!((Kind::Present, false), (word.kind(), word.is_unlogged()));
}

/// A missing block would end recovery, so the startup process requests it until it arrives.
#[test]
fn recovery_requests_failed_blocks_again() {
    let mut cluster = Cluster::new("recovery", ROLE_WRITER);
    let mut server = cluster.start();
    let mut client = server.connect();
    client.query("CREATE TABLE t AS SELECT n FROM generate_series(1, 10000) n");
    client.query("CHECKPOINT");
    client.query("UPDATE t SET n = n + 1");
    // End the server uncleanly, so that the next start replays WAL. Lakebase itself never starts from such a PGDATA.
    signal(server.process.id(), libc::SIGQUIT);
    server.wait();
    let pages = Pages::attach(&mut server.cluster, Options::default());
    pages.fail(true);
    cluster = server.into_cluster();

    let mut server = cluster.launch();
    assert!(within(PATIENCE, || pages.counters().failures >= 4));
    assert!(server.runs());
    pages.fail(false);

    assert!(within(PATIENCE, || Client::try_connect(&server.socket()).is_ok()));
    assert_eq!("50015000", server.connect().value("SELECT sum(n) FROM t"));
    assert!(server.log_has("redo done") && !server.log_has("Input/output error"), "{}", server.cluster.log());
}

/// TPC-B with more data than fits into buffers and cache: the acknowledged changes add up, and the indexes are consistent.
#[test]
fn pgbench_runs_in_a_small_cache() {
    let mut server = Cluster::new("pgbench", ROLE_WRITER).set("shared_buffers=1MB").set("autovacuum=on").start();
    let socket = server.cluster.pgdata();
    let pgbench = |server: &Server, arguments: &[&str]| {
        let mut command = command(programs().join("pgbench"));
        command.args(["-h", socket.to_str().unwrap(), "-U", "postgres", "-p", &server.port.to_string()]);
        crate::cluster::run(command.args(arguments).arg("postgres"))
    };
    pgbench(&server, &["-i", "-q", "-s", amount("1", "2")]);
    server.connect().query("CREATE EXTENSION amcheck");
    server.stop();
    let options = Options { commit_lsn: u64::MAX, present_max: 300, read_ahead: 3, ..Options::default() };
    let pages = Pages::attach(&mut server.cluster, options);
    let server = server.restart();

    let total = amount(600, 3000);
    let output = pgbench(&server, &["-c", "6", "-j", "2", "-t", &(total / 6).to_string()]);

    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(report.contains(&format!("number of transactions actually processed: {total}/{total}")), "{report}");
    let mut client = server.connect();
    assert_eq!(total.to_string(), client.value("SELECT count(*) FROM pgbench_history"));
    for (table, column) in [("accounts", "abalance"), ("tellers", "tbalance"), ("branches", "bbalance")] {
        let sql = format!("SELECT sum({column}) = (SELECT sum(delta) FROM pgbench_history) FROM pgbench_{table}");
        assert_eq!("t", client.value(&sql), "{table}");
    }
    client.query("SELECT bt_index_check('pgbench_accounts_pkey', true)");
    let counters = pages.counters();
    assert!(counters.evictions > total, "{counters:?}");
    println!("pgbench: {counters:?}");
}

/// The library refuses a block map that is missing, truncated, or has another version.
#[test]
fn invalid_block_maps_are_refused() {
    type Case = (&'static str, fn(&mut Cluster, &std::os::fd::OwnedFd), &'static str);
    let cases: &[Case] = &[
        ("no doorbell", |c, _| c.set_environment(ENV_BLOCKS_DOORBELL, None), "BLOCKS_DOORBELL is not set"),
        ("no number", |c, _| c.set_environment(ENV_BLOCKS, Some("x")), "LAKEBASE_VFS_BLOCKS has the bad value"),
        ("empty", |c, _| c.set_environment(ENV_BLOCKS, Some("")), "LAKEBASE_VFS_BLOCKS is not set"),
        ("absent", |c, _| c.set_environment(ENV_BLOCKS, Some("/nowhere")), "cannot map the block map"),
        ("cut off", |_, memory| resize(memory, 4096), "the block map has 4096 bytes instead of"),
        ("no header", |_, memory| resize(memory, 8), "the block map has 8 bytes instead of the 24"),
        (
            "zeros",
            |_, memory| [0, 4096].into_iter().for_each(|bytes| resize(memory, bytes)),
            "0x0000000000000000 instead",
        ),
    ];
    for (name, spoil, expected) in cases {
        let mut cluster = Cluster::bare("refused-map", ROLE_WRITER);
        let (memory, map) = crate::pages::region(vfs_abi::blocks::Layout::new(10, 10).unwrap());
        map.initialise(BASE, BASE);
        let bell = cluster.inherited[1].to_string();
        cluster.inherited.push(memory.as_raw_fd());
        cluster.set_environment(ENV_BLOCKS, Some(&memory.as_raw_fd().to_string()));
        cluster.set_environment(ENV_BLOCKS_DOORBELL, Some(&bell));
        spoil(&mut cluster, &memory);

        let mut server = cluster.launch();

        assert_eq!(Some(EXIT_REFUSED), server.wait().code(), "{name}: {}", server.cluster.log());
        let log = server.cluster.log();
        assert!(log.lines().count() == 1 && log.contains(expected), "{name}: {log}");
    }
}

fn resize(memory: &std::os::fd::OwnedFd, bytes: i64) {
    // SAFETY: integer arguments.
    assert_eq!(0, unsafe { libc::ftruncate(memory.as_raw_fd(), bytes) });
}

/// Backpressure delays each flush by at most 10 ms.
#[test]
fn backpressure_delays_commits_but_does_not_stop_them() {
    let server = Cluster::new("delay", ROLE_WRITER).start();
    let mut client = server.connect();
    client.query("CREATE TABLE t (id int)");
    server.agent().area.flush_delay_us.store(60_000_000, std::sync::atomic::Ordering::SeqCst);
    let start = std::time::Instant::now();
    for id in 0..20 {
        client.query(&format!("INSERT INTO t VALUES ({id})"));
    }
    let elapsed = start.elapsed();
    assert!(elapsed >= Duration::from_millis(200), "{elapsed:?}");
    assert!(elapsed < PATIENCE, "{elapsed:?}");
}

/// A bulk load writes megabytes of WAL between two flushes, so backpressure delays each page. PostgreSQL goes on after a write
/// that was cut short.
#[test]
fn backpressure_delays_bulk_loads_per_page() {
    const PAGE_TIME: Duration = Duration::from_millis(1);
    let server = Cluster::new("bulk-delay", ROLE_WRITER).start();
    let mut client = server.connect();
    client.query("CREATE TABLE t (note text)");
    let area = server.agent().area;
    let before = area.written().written_lsn;
    area.wal_page_time_ns.store(PAGE_TIME.as_nanos() as u32, std::sync::atomic::Ordering::SeqCst);
    let start = std::time::Instant::now();

    client.query("INSERT INTO t SELECT repeat('x', 1000) FROM generate_series(1, 16000)");

    let elapsed = start.elapsed();
    let pages = (area.written().written_lsn - before) / 8192;
    assert!(pages > 1800, "{pages}");
    // The slack and the saved allowance, 5 MiB, pass without a delay.
    assert!(elapsed >= PAGE_TIME * (pages as u32 - 650), "{pages} pages in {elapsed:?}");
    assert!(elapsed < PATIENCE, "{elapsed:?}");
    assert_eq!("16000", client.value("SELECT count(*) FROM t"));
}

/// Regression: while a commit waited for the safekeepers, a load inserted megabytes of WAL, for which the next commit had to wait.
#[test]
fn load_queues_little_wal_while_a_small_commit_waits() {
    let mut first = Cluster::new("give-way", ROLE_WRITER).set("shared_buffers=64MB").set("wal_buffers=64MB").start();
    first.connect().query("CREATE TABLE t (note text)");
    first.stop();
    let _pages = Pages::attach(&mut first.cluster, Options::default());
    let server = first.restart();
    let (mut small, mut bulk, mut watcher) = (server.connect(), server.connect(), server.connect());
    let area = server.agent().area;
    let mut inserted = || watcher.value("SELECT pg_current_wal_insert_lsn() - '0/0'").parse::<u64>().unwrap();
    small.query("INSERT INTO t VALUES ('')");
    inserted();
    server.agent().let_settle(false);
    small.send("INSERT INTO t VALUES ('')");
    assert!(within(PATIENCE, || !area.is_settled(area.flush_target())));
    let before = inserted();

    bulk.send("INSERT INTO t SELECT repeat('x', 1000) FROM generate_series(1, 30000)");

    assert!(within(PATIENCE, || inserted() > before + (512 << 10)));
    let began = std::time::Instant::now();
    std::thread::sleep(Duration::from_millis(500));
    // The load goes on for 64 KiB after each 100 ms.
    let queued = inserted() - before;
    assert!(queued < (2 << 20) + began.elapsed().as_millis() as u64 * 1024, "{queued}");
    server.agent().let_settle(true);
    assert!(small.answer().is_ok() && bulk.answer().is_ok());
    assert_eq!("30002", small.value("SELECT count(*) FROM t"));
}

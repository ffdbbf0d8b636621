//! PostgreSQL's WAL writes are published, and a commit returns once its WAL is settled.

use crate::{
    PATIENCE, WATCH,
    client::Client,
    cluster::{Cluster, SEGMENT_BYTES, Server, lives, programs, run, signal},
    soak::amount,
    within,
};
use std::sync::atomic::Ordering::SeqCst;
use vfs_abi::{ROLE_REPLICA, ROLE_WRITER, Written};

fn lsn(text: &str) -> u64 {
    let (high, low) = text.split_once('/').unwrap();
    u64::from_str_radix(high, 16).unwrap() << 32 | u64::from_str_radix(low, 16).unwrap()
}

/// Checks that the published position is that of PostgreSQL, rounded up to whole pages.
fn assert_published(client: &mut Client, area: &vfs_abi::Area, timeline: u32) {
    let mut seen = (Written { sequence: 0, written_lsn: 0, final_lsn: 0, timeline: 0 }, 0);
    // A background process may write WAL between the two reads, so repeat both until they agree.
    let agreed = within(PATIENCE, || {
        let position = lsn(&client.value("SELECT pg_current_wal_lsn()"));
        seen = (area.written(), position);
        seen.0.written_lsn == position.next_multiple_of(8192)
    });
    assert!(agreed, "{seen:x?}");
    assert_eq!(timeline, seen.0.timeline);
    assert_eq!((seen.0.written_lsn - 1) / 8192 * 8192, seen.0.final_lsn);
}

/// A commit is acknowledged, and visible to other sessions, only after its WAL is settled.
#[test]
fn commit_waits_until_its_wal_is_settled() {
    let server = Cluster::new("settled", ROLE_WRITER).start();
    let mut writer = server.connect();
    let mut reader = server.connect();
    writer.query("CREATE TABLE t (id int)");

    server.agent().let_settle(false);
    writer.send("INSERT INTO t VALUES (1)");

    assert_eq!(None, writer.bytes_within(WATCH));
    assert_eq!("0", reader.value("SELECT count(*) FROM t"));
    server.agent().let_settle(true);
    assert!(writer.answer().is_ok());
    assert_eq!("1", reader.value("SELECT count(*) FROM t"));
    assert!(server.agent().area.wal_flushes.load(SeqCst) > 0);
}

/// PostgreSQL writes the last WAL page again for each commit in it, and the page's end stays the same. The second of two small
/// commits must wait like the first.
#[test]
fn commit_on_the_same_page_waits_too() {
    let server = Cluster::new("samepage", ROLE_WRITER).start();
    let mut writer = server.connect();
    writer.query("CREATE TABLE t (id int)");
    for id in 0..20 {
        let before = server.agent().area.written();
        server.agent().let_settle(false);
        writer.send(&format!("INSERT INTO t VALUES ({id})"));
        assert!(within(PATIENCE, || server.agent().area.written().sequence > before.sequence));
        assert_eq!(None, writer.bytes_within(WATCH / 8));
        let after = server.agent().area.written();
        server.agent().let_settle(true);
        assert!(writer.answer().is_ok());
        if after.written_lsn == before.written_lsn {
            return;
        }
    }
    panic!("no commit landed on the page of the one before");
}

/// A signal does not end the wait of a commit: the transaction may be neither acknowledged nor reported as failed.
#[test]
fn signals_do_not_end_the_wait_of_a_commit() {
    let mut server = Cluster::new("signals", ROLE_WRITER).start();
    let mut writer = server.connect();
    writer.query("CREATE TABLE t (id int)");
    server.agent().let_settle(false);
    writer.send("INSERT INTO t VALUES (1)");
    assert!(within(PATIENCE, || server.agent().area.settled_waiters.load(SeqCst) > 0));
    assert_eq!(None, writer.bytes_within(WATCH));

    for number in [libc::SIGINT, libc::SIGUSR1, libc::SIGTERM] {
        signal(writer.pid, number);
        assert_eq!(None, writer.bytes_within(WATCH / 4), "signal {number}");
    }

    server.agent().let_settle(true);
    let answer = String::from_utf8_lossy(&writer.bytes_within(PATIENCE).unwrap()).into_owned();
    assert!(answer.contains("INSERT 0 1") || answer.contains("terminating connection"), "{answer:?}");
    assert_eq!("1", server.connect().value("SELECT count(*) FROM t"));
    assert!(server.runs());
}

/// Starts a replica that streams from a copy of `upstream`. The replica's agent settles nothing.
fn replica_of(upstream: Server) -> (Server, Server) {
    let mut upstream = upstream;
    upstream.stop();
    let replica = Cluster::copy_of(&upstream.cluster.pgdata(), "replica", ROLE_REPLICA);
    let upstream = upstream.restart();
    let socket = upstream.cluster.pgdata();
    let source = format!("primary_conninfo=host={} port={} user=postgres", socket.display(), upstream.port);
    replica.write_file("standby.signal", "");
    replica.agent.let_settle(false);
    (upstream, replica.set(&source).start())
}

/// A replica's WAL comes from the safekeepers, so its flushes do not wait for the quorum.
#[test]
fn replica_flushes_without_waiting() {
    let (upstream, replica) = replica_of(Cluster::new("upstream", ROLE_WRITER).start());
    let mut client = replica.connect();

    upstream.connect().query("CREATE TABLE t AS SELECT 1 AS id");

    let arrives = within(PATIENCE, || client.value("SELECT to_regclass('t') IS NOT NULL") == "t");
    assert!(arrives, "{}", replica.cluster.log());
    assert_eq!("1", client.value("SELECT count(*) FROM t"));
    let area = replica.agent().area;
    assert_eq!(0, area.wal_flushes.load(SeqCst));
    assert!(area.written().written_lsn > 0);
}

/// `pg_promote` asks neither the agent nor the safekeepers: the commits of such a server would be on its own disk only.
#[test]
fn replica_promoted_by_hand_ends_before_it_writes() {
    let (_upstream, mut replica) = replica_of(Cluster::new("upstream", ROLE_WRITER).start());
    let mut client = replica.connect();

    // The server may end before it answers.
    client.send("SELECT pg_promote(wait => false)");

    assert!(!replica.wait().success());
    assert!(replica.log_has("a read replica left recovery without a grant"));
    assert!(!replica.log_has("database system is ready to accept connections"));
}

/// Published positions are right across segment switches, `XLOG_SWITCH`, recycled segments and zero-filled new ones.
#[test]
fn published_positions_follow_postgres_across_segments() {
    for zero in ["wal_init_zero=off", "wal_init_zero=on"] {
        let server = Cluster::new("segments", ROLE_WRITER).set(zero).start();
        let mut client = server.connect();
        client.query("CREATE TABLE t (id int, filler text)");
        let first = server.agent().area.written().written_lsn;
        for round in 0..6 {
            client.query("INSERT INTO t SELECT n, repeat('x', 500) FROM generate_series(1, 3000) n");
            assert_published(&mut client, server.agent().area, 1);
            if round % 2 == 0 {
                client.query("SELECT pg_switch_wal()");
                client.query("CHECKPOINT");
                assert_published(&mut client, server.agent().area, 1);
            }
        }
        assert!(server.agent().area.written().written_lsn > first + 8 * SEGMENT_BYTES);
    }
}

/// The bytes below the published position are in the file when it is published: the agent, which reads them from the page cache,
/// finds the header of every page.
#[test]
fn published_bytes_are_readable() {
    // No checkpoint may recycle a segment before the test has read it.
    let server = Cluster::new("readable", ROLE_WRITER).set("max_wal_size=1GB").start();
    let mut client = server.connect();
    client.query("CREATE TABLE t (filler text)");
    client.send("INSERT INTO t SELECT repeat('x', 2000) FROM generate_series(1, 8000) n");
    let mut page = server.agent().area.written().written_lsn;
    let mut pages = 0;
    while pages < 1000 {
        let written = server.agent().area.written();
        while page < written.written_lsn {
            let (segment, offset) = (page / SEGMENT_BYTES, page % SEGMENT_BYTES);
            let name = format!("pg_wal/{:08X}{:08X}{:08X}", 1, segment / 4096, segment % 4096);
            let mut header = [0; 20];
            let file = std::fs::File::open(server.cluster.pgdata().join(name)).unwrap();
            std::os::unix::fs::FileExt::read_exact_at(&file, &mut header, offset).unwrap();
            let magic = u16::from_le_bytes([header[0], header[1]]);
            let address = u64::from_le_bytes(header[8..16].try_into().unwrap());
            assert_eq!((0xD1, page), (magic >> 8, address), "XLOG_PAGE_MAGIC and xlp_pageaddr");
            page += 8192;
            pages += 1;
        }
    }
    assert!(client.answer().is_ok());
}

/// Promotion changes the timeline. The end-of-recovery record is the first WAL of the writer, and waits for the quorum like any
/// other.
#[test]
fn promotion_waits_and_publishes_the_new_timeline() {
    let mut server = Cluster::new("promotion", ROLE_WRITER).start();
    server.connect().query("CREATE TABLE t AS SELECT 1 AS id");
    signal(server.process.id(), libc::SIGINT);
    assert!(server.wait().success());
    server.cluster.write_file("standby.signal", "");
    let mut server = server.restart();
    let mut client = server.connect();
    assert_eq!("t", client.value("SELECT pg_is_in_recovery()"));
    assert_eq!("1", client.value("SELECT count(*) FROM t"));

    server.agent().let_settle(false);
    client.query("SELECT pg_promote(wait => false)");

    let waits = within(PATIENCE, || server.agent().area.settled_waiters.load(SeqCst) > 0);
    assert!(waits, "nobody waits for the end-of-recovery record");
    std::thread::sleep(WATCH);
    assert_eq!("t", client.value("SELECT pg_is_in_recovery()"));
    assert_eq!(2, server.agent().area.written().timeline);
    server.agent().let_settle(true);
    assert!(within(PATIENCE, || client.value("SELECT pg_is_in_recovery()") == "f"));
    client.query("INSERT INTO t VALUES (2)");
    assert_published(&mut client, server.agent().area, 2);
    let (segment, timeline) = (server.agent().area.written().final_lsn / SEGMENT_BYTES, 2);
    let name = format!("pg_wal/{:08X}{:08X}{:08X}", timeline, segment / 4096, segment % 4096);
    assert!(server.cluster.pgdata().join(name).exists());
    assert!(server.runs());
}

/// A commit that waits when the writer is fenced is never acknowledged: its backend ends, and the whole server with it.
#[test]
fn fence_ends_waiting_commits() {
    let mut server = Cluster::new("fence", ROLE_WRITER).start();
    let mut writer = server.connect();
    writer.query("CREATE TABLE t (id int)");
    let children = server.children();
    server.agent().let_settle(false);
    writer.send("INSERT INTO t VALUES (1)");
    assert_eq!(None, writer.bytes_within(WATCH));

    server.agent().fence();
    server.agent().let_settle(true);

    assert_eq!(Some(vec![]), writer.bytes_within(PATIENCE));
    assert!(!server.wait().success());
    assert!(server.log_has("this writer is fenced by its agent"));
    assert!(children.iter().all(|pid| !lives(*pid)));
}

/// Without the agent no WAL can be settled: a waiting backend ends soon, and the server with it.
#[test]
fn death_of_the_agent_ends_waiting_commits() {
    let mut server = Cluster::new("gone", ROLE_WRITER).start();
    let mut writer = server.connect();
    writer.query("CREATE TABLE t (id int)");
    server.agent().let_settle(false);
    writer.send("INSERT INTO t VALUES (1)");
    assert_eq!(None, writer.bytes_within(WATCH));

    server.agent().die();

    assert_eq!(Some(vec![]), writer.bytes_within(PATIENCE / 4));
    assert!(!server.wait().success());
    assert!(server.log_has("is gone: the process ends"));
}

/// With `wal_sync_method=open_datasync` PostgreSQL never calls `fdatasync`, so each write waits for the quorum instead.
#[test]
fn synchronous_wal_writes_wait_for_the_quorum() {
    let server = Cluster::new("datasync", ROLE_WRITER).set("wal_sync_method=open_datasync").start();
    let mut writer = server.connect();
    writer.query("CREATE TABLE t (id int)");
    server.agent().let_settle(false);
    writer.send("INSERT INTO t VALUES (1)");
    assert_eq!(None, writer.bytes_within(WATCH));
    server.agent().let_settle(true);
    assert!(writer.answer().is_ok());
}

/// With `fsync=off` PostgreSQL would acknowledge commits without waiting: such a server ends at its first WAL write.
#[test]
fn fsync_off_is_refused() {
    let mut server = Cluster::new("fsync", ROLE_WRITER).set("fsync=off").launch();
    if within(PATIENCE, || Client::try_connect(&server.socket()).is_ok() || !server.runs()) && server.runs() {
        assert!(server.connect().try_query("CREATE TABLE t (id int)").is_err());
    }
    assert!(!server.wait().success());
    assert!(server.log_has("fsync is off: commits would not wait for the safekeepers"));
}

/// Runs pgbench. After a clean stop, the shutdown checkpoint is settled, too.
#[test]
fn pgbench_runs_and_stops_cleanly() {
    let mut server = Cluster::new("pgbench", ROLE_WRITER).start();
    let socket = server.cluster.pgdata().to_str().unwrap().to_owned();
    let port = server.port.to_string();
    let connection = ["-h", &socket, "-p", &port, "-U", "postgres"];
    let pgbench = || {
        let mut command = crate::cluster::command(programs().join("pgbench"));
        command.args(connection);
        command
    };
    run(pgbench().args(["-i", "-q", "-s", amount("1", "2"), "postgres"]));
    let output = run(pgbench().args(["-n", "-c", "8", "-t", "50", "postgres"]));
    assert!(String::from_utf8_lossy(&output.stdout).contains("400/400"));
    assert_eq!("400", server.connect().value("SELECT count(*) FROM pgbench_history"));

    signal(server.process.id(), libc::SIGINT);
    assert!(server.wait().success());
    assert!(server.log_has("database system is shut down"));
    let area = server.agent().area;
    assert!(area.is_settled(area.flush_target()));
}

//! Other effects of the library: flushes of PGDATA, tablespaces, and processes that end with the postmaster.

use crate::{
    PATIENCE,
    client::Client,
    cluster::{Cluster, SEGMENT_BYTES, lives, signal},
    within,
};
use std::{io, os::unix::fs::MetadataExt, sync::atomic::Ordering::SeqCst};
use vfs_abi::ROLE_WRITER;

/// Every real flush fails with EIO. PostgreSQL, which panics if a flush of WAL or data fails, must not notice.
#[test]
fn no_flush_of_pgdata_reaches_the_kernel() {
    let mut server = Cluster::new("flush", ROLE_WRITER).set("data_sync_retry=off").prepare(forbid_flushes).start();
    let mut client = server.connect();
    client.query("CREATE TABLE t AS SELECT n FROM generate_series(1, 100000) n");
    client.query("CHECKPOINT");
    client.query("CREATE DATABASE copy STRATEGY file_copy");
    client.query("CREATE UNLOGGED TABLE u AS SELECT 1 AS n");
    client.query("SELECT pg_switch_wal()");
    client.query("CHECKPOINT");
    assert!(server.runs());
    signal(server.process.id(), libc::SIGINT);
    assert!(server.wait().success());
    assert!(!server.log_has("Input/output error"), "{}", server.cluster.log());
}

/// Installs a seccomp filter: `fsync`, `fdatasync` and `sync_file_range` fail with EIO.
fn forbid_flushes() -> io::Result<()> {
    let statement = |code: u32, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let skip_unless = |number: libc::c_long| libc::sock_filter {
        code: (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16,
        jt: 0,
        jf: 1,
        k: number as u32,
    };
    let fail = statement(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ERRNO | libc::EIO as u32);
    let mut program = [
        // The number of the system call is the first word of `struct seccomp_data`.
        statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0),
        skip_unless(libc::SYS_fsync),
        fail,
        skip_unless(libc::SYS_fdatasync),
        fail,
        skip_unless(libc::SYS_sync_file_range),
        fail,
        statement(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    // SAFETY: the filter is valid for the calls; both are allowed between fork and exec.
    unsafe {
        if libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0
            || libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) != 0
        {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Files outside PGDATA are flushed by the kernel: here that fails, and PostgreSQL reports the error.
#[test]
fn files_outside_pgdata_are_flushed_for_real() {
    let server = Cluster::new("outside", ROLE_WRITER).prepare(forbid_flushes).start();
    let mut client = Client::try_connect_replication(&server.socket()).unwrap();
    let target = server.cluster.directory.0.join("backup");
    std::fs::create_dir(&target).unwrap();
    std::fs::set_permissions(&target, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
    let sql = format!("BASE_BACKUP ( TARGET 'server', TARGET_DETAIL '{}', CHECKPOINT 'fast' )", target.display());
    let error = client.try_query(&sql).unwrap_err().to_string();
    assert!(error.contains("could not fsync file") && error.contains("Input/output error"), "{error}");
}

/// PostgreSQL creates segments as holes, and the server ends if the disk is full when it writes into one.
#[test]
fn new_wal_segments_are_allocated_on_the_disk() {
    let server = Cluster::new("segments", ROLE_WRITER).start();
    let mut client = server.connect();
    for table in 0..5 {
        client.query("SELECT pg_switch_wal()");
        client.query(&format!("CREATE TABLE t{table} (id int)"));
    }
    let name = client.value("SELECT pg_walfile_name(pg_current_wal_lsn())");
    let segment = std::fs::metadata(server.cluster.pgdata().join("pg_wal").join(name)).unwrap();
    assert_eq!(SEGMENT_BYTES, segment.len());
    assert!(segment.blocks() * 512 >= SEGMENT_BYTES, "{} of 512 bytes", segment.blocks());
}

#[test]
fn tablespaces_are_refused() {
    let mut server = Cluster::new("tablespace", ROLE_WRITER).start();
    let mut client = server.connect();
    let location = server.cluster.directory.0.join("elsewhere");
    // The server's user must own the directory. No row is copied: `mkdir` reads nothing, and a write may find its pipe closed.
    client.query(&format!("COPY (SELECT 1 WHERE false) TO PROGRAM 'mkdir -m 700 {}'", location.display()));

    for (count, location) in [location.to_str().unwrap(), ""].into_iter().enumerate() {
        let error = client.try_query(&format!("CREATE TABLESPACE other LOCATION '{location}'")).unwrap_err();

        assert!(error.to_string().contains("Operation not permitted"), "{error}");
        assert_eq!(count + 1, server.cluster.log().matches("tablespaces are not supported").count());
    }

    client.query("CHECKPOINT");
    assert_eq!("2", client.value("SELECT count(*) FROM pg_tablespace"));
    assert!(server.runs());
}

/// Only a test mode, for PostgreSQL's own suite, allows tablespaces. A replica without that mode must still replay a log that has
/// one: an error would end it again and again.
#[test]
fn tablespace_in_the_log_is_replayed() {
    let mut server = Cluster::new("replayed-tablespace", ROLE_WRITER).start();
    server.agent().area.tablespaces_allowed.store(1, SeqCst);
    let mut client = server.connect();
    client.query("CREATE TABLESPACE inplace LOCATION ''");
    client.query("CREATE TABLE t TABLESPACE inplace AS SELECT 1 AS n");
    signal(server.process.id(), libc::SIGQUIT);
    server.wait();
    server.agent().area.tablespaces_allowed.store(0, SeqCst);

    let server = server.restart();

    assert_eq!("1", server.connect().value("SELECT n FROM t"));
}

/// Each child of the postmaster has a process group of its own, and a running query does not check for the postmaster's death.
/// Only a signal that cannot be caught ends them all.
#[test]
fn killed_postmaster_ends_running_backends() {
    let mut server = Cluster::new("kill", ROLE_WRITER).start();
    let mut client = server.connect();
    client.send("SELECT count(*) FROM generate_series(1, 1000000000000) n");
    let children = server.children();
    assert!(children.contains(&client.pid) && children.len() >= 5, "{children:?}");

    signal(server.process.id(), libc::SIGKILL);

    let ended = within(PATIENCE / 4, || children.iter().all(|pid| !lives(*pid)));
    assert!(ended, "still running: {:?}", children.iter().filter(|pid| lives(**pid)).collect::<Vec<_>>());
    assert_eq!(Some(vec![]), client.bytes_within(PATIENCE));
    assert!(!server.wait().success());
}

/// The postmaster dies with the thread that started it, and all its children with it.
#[test]
fn death_of_the_launcher_ends_the_server() {
    let server = std::thread::spawn(|| {
        let server = Cluster::new("launcher", ROLE_WRITER).start();
        let mut client = server.connect();
        client.send("SELECT count(*) FROM generate_series(1, 1000000000000) n");
        (server, client)
    });
    let (mut server, mut client) = server.join().unwrap();
    assert!(!server.wait().success());
    assert_eq!(Some(vec![]), client.bytes_within(PATIENCE / 4));
}

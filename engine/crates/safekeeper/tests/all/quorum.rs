//! Real safekeeper processes and the real proposer: made-up WAL over real sockets, and safekeepers that are killed.

use std::{
    io::{Read, Write},
    net::Shutdown,
    path::PathBuf,
};

use consensus::message::AcceptorMessage;
use logstore::ControlFile;
use pgtypes::{ClusterId, LogId, Lsn, SystemId};
use wire::append::{ErrorCode, FetchWal, Hello, Message, Purpose, encode_to_vec};

use crate::harness::{Cluster, SEGMENT_BYTES, START, Safekeeper, Variant, Writer, eventually, hello, log};

/// A safekeeper dies while WAL flows. Then a new writer takes over, which has none of the old WAL, and the dead safekeeper comes
/// back. No safekeeper misses committed WAL, and the old writer gets no acknowledgement any more.
fn a_killed_safekeeper_catches_up_from_its_peers(name: &str, variant: Variant) {
    let mut cluster = Cluster::new(name, variant);
    let mut first = Writer::elect(&cluster, 1);
    first.commit(1000);
    first.write(3 << 20);
    cluster.safekeepers[2].kill();
    first.commit(20 << 20);

    let mut second = Writer::elect(&cluster, 2);
    let handed_over = second.wal_start;
    assert!(handed_over >= first.committed);
    let end = second.commit(2 << 20);
    first.write(1000);
    let before = first.committed;
    first.run(|this| this.fenced);
    assert_eq!(before, first.committed);

    cluster.safekeepers[2].start();
    second.run(|this| this.proposer.members().all(|(_, follows, flush_lsn)| follows && flush_lsn >= end));
    for key in ["flush_lsn", "commit_lsn"] {
        eventually(key, || {
            second.proposer.handle_timeout(driver::now());
            second.carry_out();
            cluster.safekeepers.iter().all(|safekeeper| safekeeper.position(key) == end)
        });
    }
    assert!(cluster.safekeepers[2].log_text().contains("caught up"), "it got its WAL from somewhere else");
    let mut expected = first.wal[..handed_over.bytes_since(START) as usize].to_vec();
    expected.extend_from_slice(&second.wal);
    for safekeeper in &cluster.safekeepers {
        assert!(expected == safekeeper.read(end), "member {}", safekeeper.member);
    }

    // All safekeepers die at once. The committed WAL is on their disks.
    drop(second);
    for safekeeper in &mut cluster.safekeepers {
        safekeeper.kill();
    }
    for safekeeper in &mut cluster.safekeepers {
        safekeeper.start();
        assert_eq!(end, safekeeper.position("flush_lsn"));
    }
    let mut third = Writer::elect(&cluster, 3);
    assert_eq!(end, third.wal_start);
    third.commit(1000);
}

#[test]
fn killed_safekeeper_catches_up() {
    a_killed_safekeeper_catches_up_from_its_peers("catch-up", Variant::default());
}

#[test]
fn killed_safekeeper_catches_up_without_io_uring() {
    a_killed_safekeeper_catches_up_from_its_peers("polling", Variant { polling: true, cores: 3 });
}

/// A connection with a wrong greeting is refused with the reason. The log names each problem once, and other connections are not
/// disturbed.
#[test]
fn wrong_greetings_are_refused_with_a_reason() {
    let cluster = Cluster::new("strangers", Variant::default());
    let safekeeper = &cluster.safekeepers[0];
    let good = hello(Purpose::Propose { version: 1 });
    let other_cluster = Hello { log: LogId { cluster: ClusterId([9; 16]), ..log() }, ..good };
    let other_system = Hello { system_id: SystemId(1), ..good };
    let mut other_version = encode_to_vec(&Message::Hello(good)).unwrap();
    other_version[wire::append::HEADER_BYTES + 8] = 99;
    let refusals: [(Vec<u8>, ErrorCode); 6] = [
        (encode_to_vec(&Message::Hello(other_cluster)).unwrap(), ErrorCode::UnknownLog),
        (encode_to_vec(&Message::Hello(other_system)).unwrap(), ErrorCode::WrongSystem),
        (other_version, ErrorCode::WrongVersion),
        (encode_to_vec(&Message::AskBallot).unwrap(), ErrorCode::BadMessage),
        (vec![0xAB; 100_000], ErrorCode::BadMessage),
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), ErrorCode::BadMessage),
    ];
    for _ in 0..3 {
        for (first, code) in &refusals {
            let (found, text) = safekeeper.connect(first).error();
            assert_eq!((*code, false), (found, text.is_empty()));
        }
    }
    let mut proposer = safekeeper.greet(good);
    proposer.next(|message| assert!(matches!(message, Message::Acceptor(AcceptorMessage::Status(_))), "{message:?}"));
    proposer.stream.write_all(&encode_to_vec(&Message::AskBallot).unwrap()).unwrap();
    assert_eq!(ErrorCode::BadMessage, proposer.error().0);
    let mut reader = safekeeper.greet(hello(Purpose::Read { begin_lsn: Lsn(8) }));
    assert_eq!(ErrorCode::WalNotAvailable, reader.error().0);

    let warnings =
        safekeeper.log_text().lines().filter(|line| line.contains("refused") && line.contains("WARN")).count();
    assert!((4..=refusals.len() + 2).contains(&warnings), "{warnings} lines:\n{}", safekeeper.log_text());
    assert_eq!(START, safekeeper.position("flush_lsn"));
}

/// A peer that names the present ballot gets WAL that may yet be replaced. In a backup's stream, that would be another history.
#[test]
fn shipper_gets_the_status_but_no_uncommitted_wal() {
    let mut cluster = Cluster::new("ship", Variant::default());
    let mut writer = Writer::elect(&cluster, 1);
    let committed = writer.commit(1000);
    writer.run(|_| cluster.safekeepers[0].position("commit_lsn") == committed);
    cluster.safekeepers[1..].iter_mut().for_each(|other| other.kill());
    let end = writer.write(1000);
    writer.run(|_| cluster.safekeepers[0].position("flush_lsn") == end);

    let mut shipper = cluster.safekeepers[0].greet(hello(Purpose::Ship));
    shipper.stream.write_all(&encode_to_vec(&Message::AskStatus).unwrap()).unwrap();
    let status = shipper.next(|message| match message {
        Message::Acceptor(AcceptorMessage::Status(status)) => status,
        other => panic!("{other:?}"),
    });
    let fetch = FetchWal { begin_lsn: START, end_lsn: end, ballot: status.ballot };
    shipper.stream.write_all(&encode_to_vec(&Message::FetchWal(fetch)).unwrap()).unwrap();

    assert_eq!((committed, end), (status.commit_lsn, status.flush.record_end));
    shipper.next(|message| match message {
        Message::WalData(data) => assert_eq!(committed, START.advance(data.bytes.len() as u64)),
        other => panic!("{other:?}"),
    });
}

/// Regression: a proposer that was killed in the middle of an append was reported as faulty.
#[test]
fn connection_that_ends_inside_a_message_is_no_fault() {
    let cluster = Cluster::new("cut", Variant::default());
    let safekeeper = &cluster.safekeepers[0];
    let mut proposer = safekeeper.greet(hello(Purpose::Propose { version: 1 }));
    proposer.next(|message| assert!(matches!(message, Message::Acceptor(AcceptorMessage::Status(_))), "{message:?}"));

    proposer.stream.write_all(&encode_to_vec(&Message::AskBallot).unwrap()[..3]).unwrap();
    proposer.stream.shutdown(Shutdown::Write).unwrap();

    assert_eq!(0, proposer.stream.read(&mut [0; 8]).unwrap(), "no error follows");
    assert!(!safekeeper.log_text().contains("proposer's connection ended"), "{}", safekeeper.log_text());
}

/// A sealed segment with one flipped bit is reported and never served. The rest of the log is served.
///
/// A start searches for the end of the log from the position in the control file, which is written later than the seal. Damage
/// after that position hides the end, so the whole log is refused.
#[test]
fn damaged_segment_is_reported_and_not_served() {
    let mut cluster = Cluster::new("damage", Variant::default());
    let read_controls = |safekeeper: &Safekeeper| safekeeper.control_files().map(|path| std::fs::read(path).unwrap());
    let early_controls = read_controls(&cluster.safekeepers[0]);
    let mut writer = Writer::elect(&cluster, 1);
    let end = writer.commit(18 << 20);
    let victim = &mut cluster.safekeepers[0];
    let behind = START.advance(SEGMENT_BYTES);
    let sealed = |path: PathBuf| std::fs::read(path).is_ok_and(|file| file[SEGMENT_BYTES as usize..][..8] != [0; 8]);
    let scans_behind =
        |copy: &Vec<u8>| ControlFile::decode(copy).is_ok_and(|file| file.scan_start.record_end >= behind);
    writer.run(|_| read_controls(victim).iter().all(scans_behind) && sealed(victim.segment(START)));
    victim.kill();
    let late_controls = read_controls(victim);
    let path = victim.segment(START);
    let mut file = std::fs::read(&path).unwrap();
    file[9_000_000] ^= 0x10;
    std::fs::write(&path, file).unwrap();
    let start_with = |safekeeper: &mut Safekeeper, controls: [Vec<u8>; 2]| {
        for (path, copy) in safekeeper.control_files().into_iter().zip(controls) {
            std::fs::write(path, copy).unwrap();
        }
        safekeeper.start();
    };

    start_with(victim, early_controls);
    assert_eq!(ErrorCode::UnknownLog, victim.greet(hello(Purpose::Read { begin_lsn: START })).error().0);
    assert!(victim.log_text().contains("is complete, but its WAL is damaged"));
    victim.kill();

    start_with(victim, late_controls);
    let mut reader = victim.greet(hello(Purpose::Read { begin_lsn: START }));
    assert_eq!(ErrorCode::WalDamaged, reader.error().0);
    assert!(victim.log_text().contains("is damaged"));
    // The commit position on the safekeeper's disk lags behind. The writer tells it the current one.
    writer.run(|_| victim.position("commit_lsn") == end);
    let mut reader = victim.greet(hello(Purpose::Read { begin_lsn: behind }));
    reader.next(|message| match message {
        Message::WalData(data) => assert_eq!(writer.wal[SEGMENT_BYTES as usize..][..data.bytes.len()], *data.bytes),
        other => panic!("{other:?}"),
    });
    assert_eq!(writer.wal.len() as u64, end.bytes_since(START));
}

//! Logs whose end is cut off, and logs that restart.

use consensus::message::{ProposerMessage, RestartLogAt};
use logstore::{Geometry, ReadError, Reader};
use pgtypes::{Ballot, FrameSummary, Generation, PgTimeline};

use crate::{elected_node, end_until_sync, support::*};

/// If the election were persisted first, a crash could bring back records of the old writer behind those of the new one.
#[test]
fn truncation_is_synced_before_the_election_is_persisted() {
    let (mut node, mut writer) = elected_node(Geometry::STANDARD);
    let cut = writer.record(1, 100);
    for mark in 2..8 {
        writer.record(mark, 3000);
    }
    node.append(ballot(1, 1), START, &writer.bytes, START);
    node.settle();
    node.fence(2);
    node.vote(ballot(2, 1));
    node.settle();
    node.trace.clear();

    let common = history(&[(ballot(1, 1), START), (ballot(2, 1), cut.record_end)]);
    node.elected(ballot(2, 1), cut, &common);
    node.settle();

    let expected = [
        "read 0/3000000+0 4096".to_string(),
        "write 0/3000000+0 4096".to_string(),
        "write 0/3000000+4096 16384".to_string(),
        "remove 0/4000000 false".to_string(),
        "sync 0/3000000..=0/3000000".to_string(),
        "control 0".to_string(),
        "control 1".to_string(),
        format!("reply elected 2.1 at {}", cut.record_end),
    ];
    let without_ahead: Vec<_> = expected.iter().filter(|line| !line.starts_with("remove")).cloned().collect();
    assert!(node.trace == expected || node.trace == without_ahead, "{:?}", node.trace);
    let rest = node.disk.wal(Geometry::STANDARD, cut.record_end, START.advance(24_576));
    assert!(rest.iter().all(|&byte| byte == 0));
    assert_eq!(cut, node.log.acceptor().flush());
}

/// Regression: a safekeeper was killed after it had written the zeros and before it synced them. When it came back, it found
/// zeros, and so nothing to write or to sync. If the log was cut at the end of a block, a power loss then brought records of the
/// old writer back behind one of the new writer.
#[test]
fn unsynced_zeros_of_an_earlier_run_are_synced() {
    // Bytes of a record's header and of the header of its data.
    const HEADERS: usize = 24 + 5;
    for seed in 1..20 {
        let (mut node, mut writer) = elected_node(SMALL);
        // The record lies between the header of the segment's first page and the end of that block.
        let cut = writer.record(1, 4096 - 40 - HEADERS);
        assert_eq!(START.advance(4096), cut.record_end);
        node.append(ballot(1, 1), START, &writer.bytes, START);
        node.settle();
        // Commit the first record, so that a recovery scans only behind it and finds no WAL that it would sync anyway.
        node.append(ballot(1, 1), cut.record_end, &[], cut.record_end);
        node.settle();
        writer.record(2, 4096 - HEADERS);
        writer.record(3, 100);
        node.append(ballot(1, 1), cut.record_end, writer.slice(cut.record_end, writer.end()), cut.record_end);
        node.settle();
        node.fence(2);
        node.vote(ballot(2, 1));
        node.settle();
        let common = history(&[(ballot(1, 1), START), (ballot(2, 1), cut.record_end)]);
        node.trace.clear();
        node.elected(ballot(2, 1), cut, &common);
        end_until_sync(&mut node);
        node.restart();
        node.elect_at(ballot(2, 1), cut, &common);

        // This record is as long as the old one at its place, so the old writer's next record would follow it.
        let mut writer = Writer::new(cut);
        let last = writer.record(4, 4096 - HEADERS);
        node.append(ballot(2, 1), cut.record_end, &writer.bytes, cut.record_end);
        node.settle();
        node.crash(&mut Random::new(seed));
        node.settle();

        assert_eq!(last, node.log.acceptor().flush(), "seed {seed}");
    }
}

#[test]
fn segments_behind_a_truncation_are_removed() {
    let (mut node, mut writer) = elected_node(SMALL);
    let cut = writer.record(1, 100);
    while writer.end() < START.advance(100_000) {
        writer.record(2, 9_000);
    }
    let mut begin = START;
    for end in writer.ends.iter().skip(1).map(|summary| summary.record_end) {
        node.append(ballot(1, 1), begin, writer.slice(begin, end), START);
        node.settle();
        begin = end;
    }
    assert!(node.disk.segments.len() >= 4);

    let common = history(&[(ballot(1, 1), START), (ballot(2, 1), cut.record_end)]);
    node.elect_at(ballot(2, 1), cut, &common);

    assert_eq!([START], *node.disk.segments.keys().copied().collect::<Vec<_>>());
    let rest = node.disk.wal(SMALL, cut.record_end, START.advance(SMALL.segment_bytes));
    assert!(rest.iter().all(|&byte| byte == 0));
}

/// A log that holds one record of the writer, and the position where the logs of the other acceptors begin: behind its end, and
/// inside another record.
fn left_behind() -> (Node, Writer, FrameSummary) {
    let (mut node, mut writer) = elected_node(SMALL);
    let held = writer.record(1, 40_000).record_end;
    node.append(ballot(1, 1), START, writer.slice(START, held), START);
    node.settle();
    let begin = START.advance(3 * SMALL.segment_bytes);
    while writer.end() < begin.advance(SMALL.segment_bytes) {
        writer.record(2, 5_000);
    }
    assert!(writer.ends.iter().all(|end| end.record_end != begin));
    let start =
        FrameSummary { record_end: begin, timeline: PgTimeline(1), max_full_xid: 99, ..FrameSummary::default() };
    node.trace.clear();
    node.replies.clear();
    (node, writer, start)
}

fn restart_log_at(node: &mut Node, ballot: Ballot, start: FrameSummary) {
    let begin = RestartLogAt { ballot, generation: Generation(1), start };
    node.log.handle_message(1, ProposerMessage::RestartLogAt(begin), node.now);
}

/// Regression: the log began in a recycled file, and recovery cannot check what the first record links to.
#[test]
fn torn_first_write_does_not_make_an_old_record_the_end_of_the_log() {
    let (mut node, writer, start) = left_behind();
    let begin = start.record_end;
    let first = writer.ends.iter().find(|end| end.record_end > begin).unwrap().record_end.bytes_since(begin) as usize;
    assert!(first > 512);
    let (_, mut other) = elected_node(SMALL);
    let old = other.record(1, 100);
    let old = other.slice(old.record_start, old.record_end);
    let mut page = [0; 8192];
    page[first..][..old.len()].copy_from_slice(old);
    node.spares.push((START, (0..).zip(page.as_chunks::<4096>().0.iter().copied()).collect()));
    restart_log_at(&mut node, ballot(1, 1), start);
    node.settle();

    node.append(ballot(1, 1), begin, writer.slice(begin, begin.advance(8192)), begin);
    node.poll();
    while !node.disk.segments.contains_key(&begin) {
        node.end(0);
    }
    // Only the first sector of the write reaches the disk.
    let block = node.disk.segments.get_mut(&begin).unwrap().entry(0).or_insert([0; 4096]);
    block[..512].copy_from_slice(writer.slice(begin, begin.advance(512)));
    node.restart();

    assert!(!node.log.acceptor().flush().record_start.is_valid(), "{:?}", node.log.acceptor().flush());
}

#[test]
fn log_restart_removes_segments_after_the_control_file() {
    let (mut node, writer, start) = left_behind();
    node.log.set_consumer("standby", START, node.now).unwrap();
    node.settle();
    node.trace.clear();

    restart_log_at(&mut node, ballot(1, 1), start);
    node.settle();

    let begin = start.record_end;
    let second = START.advance(SMALL.segment_bytes);
    let expected = [
        "control 0".to_string(),
        "control 1".into(),
        format!("reply elected 1.1 at {begin}"),
        format!("remove {second} false"),
        format!("remove {START} false"),
    ];
    assert_eq!(expected, *node.trace);
    assert_eq!((begin, begin), (node.log.oldest_lsn(), node.log.consumers()[0].confirmed_lsn));
    assert_eq!(Err(ReadError::Removed { oldest_lsn: begin }), node.log.readable(START, Reader::Anyone));
    node.append(ballot(1, 1), begin, writer.slice(begin, writer.end()), writer.end());
    node.settle();
    assert_eq!(writer.end(), node.acknowledged());
    node.restart();
    assert_eq!(writer.ends.last().unwrap().record_end, node.log.acceptor().flush().record_end);
}

/// A crash leaves either the old log or the new one, and the log continues from there.
#[test]
fn log_restart_survives_a_crash_at_any_moment() {
    let mut found = [0, 0];
    for (steps, seed) in (0..6).flat_map(|steps| (1..20).map(move |seed| (steps, seed))) {
        let (mut node, writer, start) = left_behind();
        let (held, begin) = (node.log.acceptor().flush().record_end, start.record_end);
        restart_log_at(&mut node, ballot(1, 1), start);
        node.poll();
        for _ in 0..steps {
            if node.running() > 0 {
                node.end(0);
            }
        }
        let promised = node.acknowledged();
        node.crash(&mut Random::new(seed));
        node.settle();

        let flush = node.log.acceptor().flush().record_end;
        assert!(flush >= promised && (flush == held || flush == begin), "{steps} {seed}: {flush}");
        let is_old = flush == held;
        found[usize::from(is_old)] += 1;
        node.elect(ballot(1, 2));
        if is_old {
            assert_eq!(writer.slice(START, held), node.disk.wal(SMALL, START, held));
            restart_log_at(&mut node, ballot(1, 2), start);
            node.settle();
        }
        assert!(node.disk.segments.is_empty(), "{steps} {seed}: {:?}", node.disk.segments.keys());
        node.append(ballot(1, 2), begin, writer.slice(begin, writer.end()), START);
        node.settle();
        assert_eq!(writer.end(), node.acknowledged(), "{steps} {seed}");
        assert_eq!(writer.slice(begin, writer.end()), node.disk.wal(SMALL, begin, writer.end()));
    }
    assert!(found.iter().all(|count| *count > 10), "{found:?}");
}

//! Property: pages of copied databases are the same as if each record copied all of them at once. It holds wherever layers end,
//! however many pages are written at a time, after crashes, and also before the pages are written.

use std::{collections::VecDeque, convert::Infallible};

use filter::{Batch, Item};
use layers::{Entry, HashRange, Key, KeyKind, LsnRange, Striping, ValueKind};
use pgtypes::{FrameSummary, Lsn, Term};
use proptest::{collection::vec, prelude::*};
use shard::{Ingest, PendingCopies, RebuildError, Rebuilt, rebuild};
use wal::{Fork, RelFileLocator};

use crate::{
    harness::{
        records::{DBASE, HEAP, SMGR, XACT, stored, words},
        store::{Shard, Store, Value, load},
    },
    soak::{amount, short_or},
};

const STRIPING: Striping = Striping { stripe_blocks: 4 };
/// Leaves out hash 0, since these records have no metadata.
const RANGE: HashRange = HashRange { begin: 1, end: 1 << 32 };
const BEGIN: Lsn = Lsn(100);

/// Changes of databases 1 to 4, each with relations 1 and 2.
#[derive(Clone, Copy, Debug)]
enum Event {
    /// Inserts a row; the page's first row initializes the page.
    Insert(RelFileLocator, u32, u8),
    Truncate(RelFileLocator, u32),
    DropRelation(RelFileLocator),
    DropDatabase(u32),
    /// Copies the first database to the second one.
    Copy(u32, u32),
}

impl Event {
    fn record(self) -> Vec<u8> {
        let locator = |relation: RelFileLocator| [relation.tablespace, relation.database, relation.relation];
        match self {
            Event::Insert(relation, block, 1) => stored(HEAP, 0x80, &[(relation, Fork::Main, block, true)], &[1, 0, 0]),
            Event::Insert(relation, block, item) => {
                stored(HEAP, 0x00, &[(relation, Fork::Main, block, false)], &[item, 0, 0])
            }
            Event::Truncate(relation, blocks) => {
                stored(SMGR, 0x20, &[], &words(&[&[blocks][..], &locator(relation), &[7]].concat()))
            }
            Event::DropRelation(relation) => {
                let main = [vec![0; 8], words(&[&[4, 1][..], &locator(relation)].concat())].concat();
                stored(XACT, 0x80, &[], &main)
            }
            Event::DropDatabase(database) => stored(DBASE, 0x20, &[], &words(&[database, 1, 1663])),
            Event::Copy(from, to) => stored(DBASE, 0x00, &[], &words(&[to, 1663, from, 1663])),
        }
    }
}

/// A step of a page server.
#[derive(Clone, Copy, Debug)]
enum Step {
    Record(Event),
    /// Freezes the open layer.
    Freeze,
    /// Makes the oldest frozen layer durable, with so many copied pages in each piece.
    Write(usize),
    /// Loses everything that is not durable, and ingests it again.
    Crash,
    /// Reads every page as of the end of the log, and as of so many records before.
    Read(usize),
}

struct Layer {
    lsns: LsnRange,
    /// Sorted by key, then LSN.
    entries: Vec<Entry>,
}

/// A shard that copies databases as a page server does.
struct Subject {
    records: Vec<(Lsn, Vec<u8>)>,
    ingest: Ingest,
    durable: Store,
    durable_at: Lsn,
    /// Oldest first; the last one is the open layer.
    layers: VecDeque<Layer>,
    copies: PendingCopies,
    pieces: usize,
}

impl Subject {
    fn new() -> Subject {
        let durable = Store::new(STRIPING, RANGE);
        let (ingest, copies) = (Ingest::new(STRIPING, RANGE), PendingCopies::default());
        let mut subject = Subject {
            records: Vec::new(),
            ingest,
            durable,
            durable_at: BEGIN,
            layers: VecDeque::new(),
            copies,
            pieces: 0,
        };
        subject.attach();
        subject
    }

    fn attach(&mut self) {
        self.ingest = Ingest::new(STRIPING, RANGE);
        load(&self.durable, self.durable_at, &mut self.ingest);
        self.copies = PendingCopies::default();
        self.layers = VecDeque::from([self.layer_after(self.durable_at)]);
        let behind = self.records.partition_point(|(end, _)| *end <= self.durable_at);
        let records = std::mem::take(&mut self.records);
        for (end, record) in &records[behind..] {
            self.take_in(*end, record.clone());
        }
        self.records = records;
    }

    fn layer_after(&self, after: Lsn) -> Layer {
        Layer { lsns: LsnRange { after, through: after }, entries: Vec::new() }
    }

    fn take_in(&mut self, end: Lsn, record: Vec<u8>) {
        let open = self.layers.back_mut().expect("an open layer");
        let done = self.ingest.item(Lsn(end.0 - 100), end, record, &mut |key, lsn, kind, value| {
            open.entries.push(Entry { key, lsn, kind, value });
        });
        open.lsns.through = end;
        done.copy.into_iter().for_each(|copy| self.copies.push(copy));
    }

    fn freeze(&mut self) {
        let open = self.layers.back_mut().expect("an open layer");
        if open.lsns.after < open.lsns.through {
            open.entries.sort_by_key(|entry| (entry.key, entry.lsn));
            let next = self.layer_after(self.layers.back().expect("the same").lsns.through);
            self.layers.push_back(next);
        }
    }

    fn write(&mut self, blocks_max: usize) {
        if self.layers.len() < 2 {
            return;
        }
        let layer = &self.layers[0];
        let copies = self.copies.within(layer.lsns);
        let mut written = Vec::new();
        let mut rest = RANGE.keys();
        while !rest.is_empty() {
            let piece = copies.piece(rest, blocks_max);
            assert!(!piece.is_empty() && piece.begin == rest.begin && piece.end <= rest.end);
            let entries = layer.entries.iter().filter(|entry| piece.contains(entry.key)).cloned().map(Ok);
            let value = |block: &shard::CopiedBlock| {
                Ok::<_, Infallible>(block.value(self.above(block.from, block.floor, block.lsn)))
            };
            written.extend(copies.merge(piece, entries, &value).map(|entry| entry.expect("no error")));
            rest.begin = piece.end;
            self.pieces += 1;
        }
        assert!(written.is_sorted_by_key(|entry| (entry.key, entry.lsn)));
        for Entry { key, lsn, kind, value } in written {
            self.durable.values.entry(key).or_default().push(Value { lsn, kind, bytes: value });
        }
        let lsns = layer.lsns;
        self.durable_at = lsns.through;
        self.copies.remove(lsns);
        self.layers.pop_front();
    }

    fn values(&self, key: Key, floor: Lsn, lsn: Lsn) -> Vec<(Lsn, ValueKind, Vec<u8>)> {
        let durable = self.durable.chain(key, floor, lsn).map(|(lsn, kind, value)| (lsn, kind, value.to_vec()));
        let entries = self.layers.iter().flat_map(|layer| &layer.entries);
        let mine = entries.filter(|entry| entry.key == key && floor < entry.lsn && entry.lsn <= lsn);
        durable.chain(mine.map(|entry| (entry.lsn, entry.kind, entry.value.clone()))).collect()
    }

    /// The page that the values above `floor` make, or the page that it was copied from.
    fn above(&self, key: Key, floor: Lsn, lsn: Lsn) -> Result<Rebuilt, RebuildError> {
        let mut values = self.values(key, floor, lsn);
        let is_started = values.first().is_some_and(|(_, kind, _)| kind.starts_page());
        if let Some(block) = self.copies.source_of(key, floor).filter(|_| !is_started) {
            let source = self.above(block.from, block.floor, block.lsn);
            values.splice(..0, block.value(source).map(|(kind, value)| (block.lsn, kind, value)));
        }
        rebuild(key, values.iter().map(|(lsn, kind, value)| (*lsn, *kind, &value[..])))
    }

    fn read(&self, key: Key, lsn: Lsn) -> Result<Rebuilt, RebuildError> {
        let Ok(KeyKind::Block { relation, fork, block }) = key.kind() else {
            return rebuild(key, self.values(key, Lsn::INVALID, lsn).iter().map(|(l, kind, v)| (*l, *kind, &v[..])));
        };
        let stripe = STRIPING.stripe_size(relation, fork, STRIPING.stripe_of(block));
        let size = self.values(stripe, Lsn::INVALID, lsn).pop().filter(|(_, kind, _)| *kind == ValueKind::Image);
        let size = size.map(|(_, _, value)| shard::StripeSize::from_bytes(&value).expect("a length"));
        match size.filter(|size| size.has_block(STRIPING, block)) {
            Some(size) => self.above(key, size.floor, lsn),
            None => Ok(Rebuilt::Absent),
        }
    }
}

fn relations() -> impl Strategy<Value = RelFileLocator> {
    (1u32..5, 1u32..3).prop_map(|(database, relation)| RelFileLocator { tablespace: 1663, database, relation })
}

fn steps() -> impl Strategy<Value = Step> {
    let event = prop_oneof![
        8 => (relations(), 0u32..10, 1u8..4).prop_map(|(relation, block, item)| Event::Insert(relation, block, item)),
        1 => (relations(), 0u32..10).prop_map(|(relation, blocks)| Event::Truncate(relation, blocks)),
        1 => relations().prop_map(Event::DropRelation),
        1 => (1u32..5).prop_map(Event::DropDatabase),
        4 => (1u32..5, 1u32..4).prop_map(|(from, by)| Event::Copy(from, (from - 1 + by) % 4 + 1)),
    ];
    prop_oneof![
        12 => event.prop_map(Step::Record),
        2 => Just(Step::Freeze),
        2 => (1usize..20).prop_map(Step::Write),
        1 => Just(Step::Crash),
        1 => (0usize..5).prop_map(Step::Read),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: short_or(25, amount(100, 400)), ..ProptestConfig::default() })]

    #[test]
    fn copy_in_pieces_equals_copy_at_once(steps in vec(steps(), 1..80), blocks_max in 1usize..20) {
        let mut whole = Shard::attach(Store::new(STRIPING, RANGE), BEGIN);
        let mut subject = Subject::new();
        let mut end = BEGIN;
        for step in steps {
            match step {
                Step::Record(event) => {
                    let (after, stored) = (end, event.record());
                    end = end.advance(100);
                    let summary = FrameSummary { record_end: end, ..FrameSummary::default() };
                    let items = vec![Item { start: after, end, stored: stored.clone() }];
                    whole.items(Batch { after, through: end, term: Term(1), commit_lsn: end, summary, items });
                    subject.records.push((end, stored.clone()));
                    subject.take_in(end, stored);
                }
                Step::Freeze => subject.freeze(),
                Step::Write(blocks_max) => subject.write(blocks_max),
                Step::Crash => subject.attach(),
                Step::Read(before) => {
                    for lsn in [end, Lsn(end.0.saturating_sub(before as u64 * 100))] {
                        for key in whole.store.values.keys() {
                            prop_assert_eq!(whole.store.read(*key, lsn), subject.read(*key, lsn), "{:?} at {}", key, lsn);
                        }
                    }
                }
            }
        }
        prop_assert!(whole.faults.is_empty());
        subject.freeze();
        while subject.layers.len() > 1 {
            subject.write(blocks_max);
        }
        prop_assert!(subject.copies.is_empty());
        let all = |store: &Store| -> Vec<_> {
            let values = store.values.iter().flat_map(|(key, values)| values.iter().map(move |value| (*key, value)));
            values.map(|(key, value)| (key, value.lsn, value.kind, value.bytes.clone())).collect()
        };
        prop_assert_eq!(all(&whole.store), all(&subject.durable));
    }
}

/// A copy of a copy, whose source is truncated and dropped right after, all in one layer. There are many more copied pages than
/// one piece has.
#[test]
fn chained_copies_are_written_in_pieces() {
    let relation = |database| RelFileLocator { tablespace: 1663, database, relation: 1 };
    let mut subject = Subject::new();
    let mut end = BEGIN;
    let mut push = |subject: &mut Subject, event: Event| {
        end = end.advance(100);
        subject.records.push((end, event.record()));
        subject.take_in(end, event.record());
        end
    };
    (0..40).for_each(|block| _ = push(&mut subject, Event::Insert(relation(1), block, 1)));
    push(&mut subject, Event::Copy(1, 2));
    push(&mut subject, Event::Truncate(relation(1), 0));
    push(&mut subject, Event::Insert(relation(2), 7, 2));
    push(&mut subject, Event::Copy(2, 3));
    push(&mut subject, Event::DropDatabase(2));
    let last = push(&mut subject, Event::DropDatabase(1));
    let page = |subject: &Subject, block| {
        let page = subject.read(STRIPING.block(relation(3), Fork::Main, block), last);
        let Ok(Rebuilt::Page(page)) = page else { panic!("block {block}: {page:?}") };
        page
    };
    let before: Vec<_> = (0..40).map(|block| page(&subject, block)).collect();
    let rows: Vec<_> = before.iter().map(|page| (usize::from(page.0[12]) - 24) / 4).collect();
    assert_eq!((2, 41), (rows[7], rows.iter().sum()), "{rows:?}");
    assert_eq!(80, subject.copies.block_count());
    subject.freeze();
    subject.write(3);
    assert!(subject.pieces > 80 / 3, "{}", subject.pieces);
    assert!(subject.copies.is_empty());
    assert_eq!(before, (0..40).map(|block| page(&subject, block)).collect::<Vec<_>>());
}

/// In key order, a stripe can be followed by an earlier one of the same relation with another floor. A block behind the last
/// copied one must be absent, instead of having what the source had there before its truncation.
#[test]
fn block_behind_the_copied_ones_is_absent() {
    let relation = |database| RelFileLocator { tablespace: 1663, database, relation: 1 };
    let mut subject = Subject::new();
    let mut end = BEGIN;
    for event in [
        Event::Insert(relation(1), 6, 1),
        Event::Insert(relation(1), 0, 1),
        Event::Copy(1, 2),
        Event::Copy(2, 1),
        Event::Truncate(relation(1), 1),
        Event::Insert(relation(1), 4, 1),
        Event::Copy(1, 4),
        // Extends the relation by two blocks that are never written.
        Event::Insert(relation(4), 7, 1),
    ] {
        end = end.advance(100);
        subject.records.push((end, event.record()));
        subject.take_in(end, event.record());
    }
    let read = |block| subject.read(STRIPING.block(relation(4), Fork::Main, block), end);
    assert!(matches!(read(4), Ok(Rebuilt::Page(_))));
    assert_eq!([Ok(Rebuilt::Absent), Ok(Rebuilt::Absent)], [read(5), read(6)]);
}

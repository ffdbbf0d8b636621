//! Lists of the lengths of stripes, from which a large shard learns all its lengths without looking into every layer.
//!
//! A length is stored beside the blocks of its stripe, so the lengths are spread over all layers. Each of 64 equal parts of the hash
//! space therefore has a list with copies of them: an image, and a record for each change, like a page. So branches, backups,
//! splits and the history have the lists as they have pages. Bytes: `docs/formats/values.md`, "Lists of lengths".

use alloc::{collections::BTreeMap, vec, vec::Vec};

use layers::{HashRange, KEY_BYTES, Key, KeyKind, Metadata, ValueKind};
use pgtypes::Lsn;
use redo::PAGE_BYTES;

use crate::{
    error::{PoisonCause, RebuildError},
    rebuild::Rebuilt,
    stripe_size::{STRIPE_SIZE_BYTES, StripeSize},
    values::Put,
};

/// A start reads one list for each part, usually from as many layers. A shard has lists only for the parts that it has whole.
const PARTS: u64 = 64;
const PART_HASHES: u64 = HashRange::ALL.end / PARTS;

/// The usual size of a shard, by [`weight_bytes`], from which it has lists.
pub const LISTS_FROM_BYTES: u64 = 8 << 30;
/// Without lists, a start reads each length by itself, which costs about as much as the index of this many pages.
const BLOCKS_PER_LENGTH: u64 = 64;

/// The first byte of an image and of a record. Poison begins with 0.
const VERSION: u8 = 1;
const ENTRY_BYTES: usize = KEY_BYTES + STRIPE_SIZE_BYTES;

/// Stands for a removed stripe in a record.
const REMOVED: StripeSize = StripeSize { length: u32::MAX, floor: Lsn::INVALID };

/// One of the 64 parts of the hash space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ListPart(u64);

impl ListPart {
    /// The parts that have a hash of `range`, in order.
    pub fn overlapping(range: HashRange) -> impl Iterator<Item = ListPart> {
        (range.begin / PART_HASHES..range.end.div_ceil(PART_HASHES)).map(ListPart)
    }

    fn of(key: Key) -> ListPart {
        ListPart(u64::from(key.hash()) / PART_HASHES)
    }

    pub fn range(self) -> HashRange {
        HashRange { begin: self.0 * PART_HASHES, end: (self.0 + 1) * PART_HASHES }
    }

    /// Whether a shard with `range` sees every change of the part's lengths.
    pub fn is_within(self, range: HashRange) -> bool {
        range.begin <= self.range().begin && self.range().end <= range.end
    }

    /// The key of the part's list.
    pub fn key(self) -> Key {
        // The cast loses nothing: every part begins below 2^32.
        Key::metadata(Metadata::Lengths { hash: self.range().begin as u32 })
    }
}

/// The size of a shard whose stripes have these lengths, in bytes of pages that would cost a start without lists as much.
pub fn weight_bytes(lengths: impl Iterator<Item = u32>) -> u64 {
    lengths.map(|length| (u64::from(length) + BLOCKS_PER_LENGTH) * PAGE_BYTES as u64).sum()
}

/// The keys and values of lengths in a rebuilt list, in the order of the keys; `None` if the bytes are no list.
pub fn listed_lengths(value: &[u8]) -> Option<Vec<(Key, StripeSize)>> {
    let (entries, []) = value.strip_prefix(&[VERSION])?.as_chunks::<ENTRY_BYTES>() else { return None };
    let entry = |bytes: &[u8; ENTRY_BYTES]| {
        let (key, size) = bytes.split_first_chunk()?;
        Some((Key::from_bytes(*key), StripeSize::from_bytes(size).ok()?))
    };
    entries.iter().map(entry).collect()
}

fn push_entry(list: &mut Vec<u8>, key: Key, size: StripeSize) {
    list.extend_from_slice(&key.to_bytes());
    list.extend_from_slice(&size.to_bytes());
}

fn image_of(lengths: BTreeMap<Key, StripeSize>) -> Vec<u8> {
    let mut list = vec![VERSION];
    lengths.into_iter().for_each(|(key, size)| push_entry(&mut list, key, size));
    list
}

/// [`crate::rebuild`] for the key of a list. Records without an image before them make no list.
pub(crate) fn rebuild_list<'a>(
    key: Key,
    chain: impl IntoIterator<Item = (Lsn, ValueKind, &'a [u8])>,
) -> Result<Rebuilt, RebuildError> {
    let mut list: Result<Option<BTreeMap<Key, StripeSize>>, RebuildError> = Ok(None);
    for (lsn, kind, value) in chain {
        let entries = || listed_lengths(value).ok_or(RebuildError { key, lsn, cause: PoisonCause::LengthList });
        list = match (kind, list) {
            (ValueKind::Absent, _) => Ok(None),
            (ValueKind::Image | ValueKind::InitRecord, _) => {
                entries().map(|entries| Some(entries.into_iter().collect()))
            }
            (ValueKind::Record, Ok(Some(mut lengths))) => entries().map(|changes| {
                for (key, size) in changes {
                    match size {
                        REMOVED => lengths.remove(&key),
                        size => lengths.insert(key, size),
                    };
                }
                Some(lengths)
            }),
            (ValueKind::Record, without_list) => without_list,
        };
    }
    Ok(list?.map_or(Rebuilt::Absent, |lengths| Rebuilt::Bytes(image_of(lengths))))
}

/// Collects the changes of lengths that are stored at one position, and makes the lists' records of them. In a shard with lists,
/// ingest and the bridge of an upgrade store these records together with the lengths.
#[derive(Debug, Default)]
pub struct ListRecords(BTreeMap<ListPart, Vec<u8>>);

impl ListRecords {
    /// Notes a value that is stored. Ignores all but lengths; an `Absent` one is empty.
    pub fn note(&mut self, key: Key, value: &[u8]) {
        if value.len() <= STRIPE_SIZE_BYTES && matches!(key.kind(), Ok(KeyKind::StripeSize { .. })) {
            let record = self.0.entry(ListPart::of(key)).or_insert_with(|| vec![VERSION]);
            push_entry(record, key, StripeSize::from_bytes(value).unwrap_or(REMOVED));
        }
    }

    /// Takes the records of the parts that lie within `range`, each with its key.
    pub fn take(&mut self, range: HashRange) -> impl Iterator<Item = (Key, Vec<u8>)> + use<> {
        let records = core::mem::take(&mut self.0).into_iter();
        records.filter(move |(part, _)| part.is_within(range)).map(|(part, record)| (part.key(), record))
    }
}

/// Stores the first image of the lists of `parts` at `lsn`. `lengths` are all those of the shard as of that position.
pub fn begin_lists(parts: &[ListPart], lengths: impl Iterator<Item = (Key, StripeSize)>, lsn: Lsn, put: Put<'_>) {
    let mut lists: BTreeMap<ListPart, BTreeMap<Key, StripeSize>> =
        parts.iter().map(|part| (*part, BTreeMap::new())).collect();
    for (key, size) in lengths {
        if let Some(list) = lists.get_mut(&ListPart::of(key)) {
            list.insert(key, size);
        }
    }
    for (part, list) in lists {
        put(part.key(), lsn, ValueKind::Image, image_of(list));
    }
}

/// Removes the list of a part that the shard with `range` shares with the next shard, whose changes the list would miss. `lsn` is
/// before the end of the first record that the shard ingests.
pub fn end_shared_list(range: HashRange, lsn: Lsn, put: Put<'_>) {
    for part in ListPart::overlapping(range).filter(|part| !part.is_within(range) && range.contains(part.key())) {
        put(part.key(), lsn, ValueKind::Absent, Vec::new());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED_IMAGE: &[u8] = include_bytes!("../../../../tests/compat/lengths/v1.list");

    fn length_key(hash: u32) -> Key {
        let mut bytes = Key::first_of_hash(hash).to_bytes();
        bytes[4] = 2;
        Key::from_bytes(bytes)
    }

    fn size(length: u32) -> StripeSize {
        StripeSize { length, floor: Lsn(0x0102) }
    }

    fn record(changes: &[(u32, Option<u32>)]) -> Vec<u8> {
        let mut records = ListRecords::default();
        for (hash, length) in changes {
            records.note(length_key(*hash), &length.map(|length| size(length).to_bytes()).unwrap_or_default());
        }
        records.take(HashRange::ALL).next().expect("a record").1
    }

    fn rebuilt(chain: &[(ValueKind, &[u8])]) -> Result<Option<Vec<(Key, StripeSize)>>, PoisonCause> {
        match crate::rebuild(ListPart(0).key(), chain.iter().map(|(kind, value)| (Lsn(1), *kind, *value))) {
            Ok(Rebuilt::Bytes(bytes)) => Ok(Some(listed_lengths(&bytes).expect("a list"))),
            Ok(_) => Ok(None),
            Err(error) => Err(error.cause),
        }
    }

    #[test]
    fn first_image_has_the_lengths_of_its_part_in_the_stored_format() {
        let lengths = [(7, 2048), (1 << 26, 1), (5, 3)].map(|(hash, length)| (length_key(hash), size(length)));
        let mut values = Vec::new();

        begin_lists(&[ListPart(0)], lengths.into_iter(), Lsn(9), &mut |key, _, _, value| values.push((key, value)));

        assert_eq!(vec![(ListPart(0).key(), STORED_IMAGE.to_vec())], values);
    }

    #[test]
    fn records_change_add_and_remove_lengths() {
        let (first, second) = (record(&[(5, Some(4)), (6, Some(0))]), record(&[(7, None)]));
        let chain = [(ValueKind::Image, STORED_IMAGE), (ValueKind::Record, &first), (ValueKind::Record, &second)];

        assert_eq!(Ok(Some(vec![(length_key(5), size(4)), (length_key(6), size(0))])), rebuilt(&chain));
    }

    /// Such a list would lack every stripe that has not changed, and a compute would take their tables for empty.
    #[test]
    fn records_without_a_sound_image_make_no_list() {
        let (change, poison) = (record(&[(5, Some(4))]), crate::poison("lost"));
        let after =
            |kind, value| rebuilt(&[(ValueKind::Image, STORED_IMAGE), (kind, value), (ValueKind::Record, &change)]);

        assert_eq!(Ok(None), rebuilt(&[(ValueKind::Record, &change)]));
        assert_eq!(Ok(None), after(ValueKind::Absent, &[]));
        assert_eq!(Err(PoisonCause::LengthList), after(ValueKind::Image, &poison));
        assert_eq!(Err(PoisonCause::LengthList), after(ValueKind::Record, &change[..change.len() - 1]));
    }

    #[test]
    fn only_the_shard_with_the_beginning_of_a_shared_part_removes_its_list() {
        let removed = |index, count| {
            let mut hashes = Vec::new();
            end_shared_list(HashRange::even_part(index, count), Lsn(9), &mut |key, _, _, _| hashes.push(key.hash()));
            hashes
        };

        assert_eq!([vec![21 << 26], vec![42 << 26], vec![]], [0, 1, 2].map(|index| removed(index, 3)));
        assert_eq!([vec![0], vec![]], [0, 1].map(|index| removed(index, 128)));
        assert!((0..8).all(|index| removed(index, 8).is_empty()));
    }
}

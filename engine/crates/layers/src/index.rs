//! The index of a layer. It has the key, LSN, place, length and kind of every value; with it in memory a read is planned without
//! touching the layer's data.
//!
//! The index has the same form in memory as in the file: keys and values one after the other, each encoded as the difference from
//! the previous one. A *group* of neighbouring keys begins with a complete key, and a binary search finds it. This takes 4 to 8
//! bytes for each value and about 5 for each key, instead of 52 for both.

mod cursor;

use alloc::vec::Vec;

use pgtypes::Lsn;

pub use self::cursor::Cursor;

use crate::{
    block,
    error::LayerError,
    filter::{KeyFilter, KeyHash},
    format::{ByteRange, Fields, HEADER_BYTES, LayerFile, put},
    identity::{LayerKind, LsnRange, ValueKind},
    key::{KEY_BYTES, Key},
    varint,
};

/// The most values of a layer. This bounds its index to about 300 MiB in memory.
pub const VALUES_MAX: u32 = 1 << 24;

/// A group ends with its 16th key, or with the key that brings it to 64 values. This is what a search has to decode.
const GROUP_KEYS: u32 = 16;
const GROUP_VALUES: u32 = 64;

/// Encoded size of the index's head, and of its entry for each block.
const HEAD_BYTES: usize = 12;
const BLOCK_ENTRY_BYTES: usize = 12;

/// Low bits of a value's second number that hold its kind.
const KIND_BITS: u32 = 2;

/// What the index knows of a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ValueEntry {
    /// End of the value's WAL record.
    pub lsn: Lsn,
    pub kind: ValueKind,
    /// Number of the block that has the value.
    pub block: u32,
    /// Offset of the value in the decoded block.
    pub at: u32,
    pub bytes: u32,
}

/// What the index knows of a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct BlockEntry {
    offset: u64,
    raw_bytes: u32,
    /// Number of values in this block and all earlier ones.
    values: u32,
}

/// Place of a value: its number in the layer, its block, and its offset in the decoded block.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Place {
    value: u32,
    block: u32,
    at: u32,
}

/// A group of neighbouring keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Group {
    /// Offset of the group in the index's body.
    body_at: u32,
    /// Place of the group's first value.
    place: Place,
}

/// Decides where groups begin. Writer and reader use the same rule, so that group bounds need not be stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Grouping {
    keys: u32,
    values: u32,
}

impl Grouping {
    const BEGIN: Grouping = Grouping { keys: GROUP_KEYS, values: 0 };

    /// Takes the next key, which has `values` values. Returns whether this key begins a group.
    fn take(&mut self, values: u32) -> bool {
        let begins = self.keys >= GROUP_KEYS || self.values >= GROUP_VALUES;
        if begins {
            *self = Grouping { keys: 0, values: 0 };
        }
        self.keys += 1;
        self.values = self.values.saturating_add(values);
        begins
    }
}

/// The last key while an index is written. It is encoded when the next key comes, because only then its values are complete.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Unfinished {
    key: Key,
    place: Place,
    /// The key's values, encoded, and their number.
    values: Vec<u8>,
    count: u32,
    last: Lsn,
    /// Values since the last one that starts the page, that one included.
    chain: u32,
    /// Whether one of the values starts the page.
    is_started: bool,
    /// The previous key, and the state of its group.
    before: Key,
    grouping: Grouping,
}

/// The index of one layer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Index {
    seed: u32,
    /// The LSN from which the first value of each key counts.
    after: Lsn,
    blocks: Vec<BlockEntry>,
    /// Offset behind the last block.
    blocks_end: u64,
    body: Vec<u8>,
    groups: Vec<Group>,
    keys: u32,
    values: u32,
    /// Keys with a value that starts the page.
    started_keys: u32,
    chain_max: u32,
    /// The lowest LSN of a value.
    oldest: Lsn,
    /// Filter of a delta layer. An image layer has none, because it has almost every key that reads look for.
    filter: KeyFilter,
    unfinished: Option<Unfinished>,
}

impl Index {
    /// An empty index for values behind `after`, or exactly at `after` in an image layer.
    pub(crate) fn new(seed: u32, after: Lsn) -> Index {
        Index {
            seed,
            after,
            blocks: Vec::new(),
            blocks_end: HEADER_BYTES as u64,
            body: Vec::new(),
            groups: Vec::new(),
            keys: 0,
            values: 0,
            started_keys: 0,
            chain_max: 0,
            oldest: Lsn::MAX,
            filter: KeyFilter::default(),
            unfinished: None,
        }
    }

    /// Adds a value of the current block, which [`Index::end_block`] ends.
    pub(crate) fn push(&mut self, key: Key, lsn: Lsn, kind: ValueKind, at: u32, bytes: u32) {
        if self.unfinished.as_ref().is_none_or(|last| last.key != key) {
            let (before, grouping) = self.end_key().unwrap_or((Key::MIN, Grouping::BEGIN));
            let place = Place { value: self.values, block: self.blocks.len() as u32, at };
            let (values, last) = (Vec::new(), self.after);
            self.unfinished =
                Some(Unfinished { key, place, values, count: 0, last, chain: 0, is_started: false, before, grouping });
        }
        if let Some(last) = &mut self.unfinished {
            varint::put(&mut last.values, lsn.0.saturating_sub(last.last.0));
            varint::put(&mut last.values, u64::from(bytes) << KIND_BITS | u64::from(kind as u8 - 1));
            last.last = lsn;
            last.count += 1;
            last.chain = if kind.starts_page() { 1 } else { last.chain + 1 };
            last.is_started |= kind.starts_page();
        }
        self.values += 1;
        self.oldest = self.oldest.min(lsn);
    }

    /// Encodes the last key; returns what the next key is encoded against.
    fn end_key(&mut self) -> Option<(Key, Grouping)> {
        let Unfinished { key, place, values, count, chain, is_started, before, mut grouping, .. } =
            self.unfinished.take()?;
        let bytes = key.to_bytes();
        if grouping.take(count) {
            self.groups.push(Group { body_at: self.body.len() as u32, place });
            self.body.extend_from_slice(&bytes);
        } else {
            let shared = bytes.iter().zip(before.to_bytes()).take_while(|(byte, other)| **byte == *other).count();
            self.body.push(shared as u8);
            self.body.extend_from_slice(&bytes[shared..]);
        }
        varint::put(&mut self.body, u64::from(count));
        self.body.extend_from_slice(&values);
        self.keys += 1;
        self.started_keys += u32::from(is_started);
        self.chain_max = self.chain_max.max(chain);
        Some((key, grouping))
    }

    pub(crate) fn end_block(&mut self, place: ByteRange, raw_bytes: u32) {
        self.blocks.push(BlockEntry { offset: place.offset, raw_bytes, values: self.values });
        self.blocks_end = place.offset + u64::from(place.bytes);
    }

    /// Whether values were added since the last block ended.
    pub(crate) fn has_open_block(&self) -> bool {
        self.values > self.blocks.last().map_or(0, |block| block.values)
    }

    /// Completes the index after its last value, and builds the filter.
    pub(crate) fn complete(&mut self, kind: LayerKind) {
        let _ = self.end_key();
        self.body.shrink_to_fit();
        self.groups.shrink_to_fit();
        self.blocks.shrink_to_fit();
        if kind == LayerKind::Delta {
            self.filter = KeyFilter::new(self.keys_from(Key::MIN).map(|(key, _)| key), self.keys as usize);
        }
    }

    /// Whether the layer may have the key. The filter rules out most absent keys without a search.
    pub fn may_have(&self, key: KeyHash) -> bool {
        self.filter.may_have(key)
    }

    /// Memory that the index takes.
    pub fn memory_bytes(&self) -> u64 {
        let tables = size_of_val(&self.blocks[..]) + size_of_val(&self.groups[..]);
        (size_of::<Index>() + tables + self.body.len() + self.filter.memory_bytes()) as u64
    }

    /// Number of values in the layer.
    pub fn value_count(&self) -> u32 {
        self.values
    }

    /// Number of keys in the layer.
    pub fn key_count(&self) -> u32 {
        self.keys
    }

    /// Number of blocks in the layer; block numbers follow the file's order.
    pub fn block_count(&self) -> u32 {
        self.blocks.len() as u32
    }

    /// Place of block `number` in the file; `None` if there is no such block.
    pub fn block_place(&self, number: u32) -> Option<ByteRange> {
        let offset = self.blocks.get(number as usize)?.offset;
        let end = self.blocks.get(number as usize + 1).map_or(self.blocks_end, |next| next.offset);
        Some(ByteRange { offset, bytes: (end - offset) as u32 })
    }

    /// The values of `key`, oldest first.
    pub fn values_of(&self, key: Key) -> Values<'_> {
        let found = self.keys_of_group(self.group_of(key)).take(GROUP_KEYS as usize);
        let mut found = found.skip_while(|(other, _)| *other < key);
        match found.next() {
            Some((other, values)) if other == key => values,
            _ => Values { index: self, body_at: self.body.len(), place: Place::default(), left: 0, last: Lsn::INVALID },
        }
    }

    /// The keys from `begin` on, in order, each with its values (oldest first).
    pub fn keys_from(&self, begin: Key) -> impl Iterator<Item = (Key, Values<'_>)> + Clone + '_ {
        self.keys_of_group(self.group_of(begin)).skip_while(move |(key, _)| *key < begin)
    }

    /// Number of the only group that can have `key`; for a key before all groups, the first one.
    fn group_of(&self, key: Key) -> usize {
        let first_key = |group: &Group| self.body.get(group.body_at as usize..)?.first_chunk().copied();
        let behind = |group: &Group| first_key(group).is_some_and(|first| Key::from_bytes(first) <= key);
        self.groups.partition_point(behind).saturating_sub(1)
    }

    /// All keys from the beginning of a group on.
    fn keys_of_group(&self, group: usize) -> Keys<'_> {
        let begin = self.groups.get(group);
        let body_at = begin.map_or(self.body.len(), |group| group.body_at as usize);
        let place = begin.map_or(Place::default(), |group| group.place);
        Keys { index: self, body_at, place, next_group: group, key: [0; KEY_BYTES] }
    }

    /// The longest chain of a key: the most values of this layer that a read needs.
    pub fn chain_max(&self) -> u32 {
        self.chain_max
    }

    /// The lowest LSN of a value; [`Lsn::MAX`] if there is none.
    pub fn oldest(&self) -> Lsn {
        self.oldest
    }

    /// Whether reads of nearly all the layer's keys need no older layer, because a value here starts the page. The margin is for
    /// catalogs, visibility maps and small transactions beside a load.
    pub fn is_self_contained(&self) -> bool {
        self.keys > 0 && self.keys - self.started_keys <= self.keys / 8
    }

    /// Checks block `number`, whose bytes were read from [`Index::block_place`], without unpacking it.
    ///
    /// # Errors
    /// The bytes are not this block: they are damaged, or from another offset or file.
    pub fn check_block(&self, number: u32, bytes: &[u8]) -> Result<(), LayerError> {
        let place = self.block_place(number).ok_or(LayerError::Malformed("no such block"))?;
        block::check("layer block", self.seed, place.offset, bytes).map(drop)
    }

    /// Checks and unpacks block `number`, whose bytes were read from [`Index::block_place`].
    ///
    /// # Errors
    /// The bytes are not this block: they are damaged, or from another offset or file.
    pub fn decode_block(&self, number: u32, bytes: &[u8]) -> Result<Vec<u8>, LayerError> {
        const WHAT: &str = "layer block";
        let place = self.block_place(number).ok_or(LayerError::Malformed("no such block"))?;
        if bytes.len() as u64 != u64::from(place.bytes) {
            let (found, expected) = (bytes.len() as u64, u64::from(place.bytes));
            return Err(LayerError::Length { what: WHAT, found, expected });
        }
        let raw = block::decode(WHAT, self.seed, place.offset, bytes)?;
        if self.blocks.get(number as usize).is_none_or(|entry| entry.raw_bytes as usize != raw.len()) {
            return Err(LayerError::Malformed("block: length differs from the index"));
        }
        Ok(raw)
    }

    /// The bytes of a value in a block that [`Index::decode_block`] unpacked; `None` if the entry belongs to another layer.
    pub fn value<'a>(&self, entry: &ValueEntry, block: &'a [u8]) -> Option<&'a [u8]> {
        block.get(entry.at as usize..)?.get(..entry.bytes as usize)
    }

    /// All entries of block `number` with their keys, in order. Suited for one block or small layers, since it passes over all
    /// values of the key in which the block begins. To read a whole layer, use a [`Cursor`].
    pub fn entries_of_block(&self, number: u32) -> impl Iterator<Item = (Key, ValueEntry)> + '_ {
        let ends = |number: u32| self.blocks.get(number as usize).map_or(self.values, |block| block.values);
        let begin = number.checked_sub(1).map_or(0, ends);
        let group = self.groups.partition_point(|group| group.place.value <= begin).saturating_sub(1);
        let all = self.keys_of_group(group).flat_map(|(key, values)| values.map(move |value| (key, value)));
        all.skip_while(move |(_, value)| value.block < number).take_while(move |(_, value)| value.block == number)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEAD_BYTES + self.blocks.len() * BLOCK_ENTRY_BYTES + self.body.len());
        put(&mut bytes, self.block_count());
        put(&mut bytes, self.key_count());
        put(&mut bytes, self.value_count());
        let mut before = 0;
        for (number, block) in self.blocks.iter().enumerate() {
            put(&mut bytes, self.block_place(number as u32).map_or(0, |place| place.bytes));
            put(&mut bytes, block.raw_bytes);
            put(&mut bytes, block.values - before);
            before = block.values;
        }
        bytes.extend_from_slice(&self.body);
        bytes
    }

    /// Decodes the index of `file` from the bytes at [`LayerFile::index`].
    ///
    /// # Errors
    /// The index is damaged, or does not match the file's header and trailer. All of it is checked before any of it is used.
    pub fn decode(file: &LayerFile, bytes: &[u8]) -> Result<Index, LayerError> {
        const WHAT: &str = "layer index";
        const MALFORMED: LayerError = LayerError::Malformed("layer index");
        if bytes.len() as u64 != u64::from(file.index.bytes) {
            let (found, expected) = (bytes.len() as u64, u64::from(file.index.bytes));
            return Err(LayerError::Length { what: WHAT, found, expected });
        }
        let raw = block::decode(WHAT, file.seed, file.index.offset, bytes)?;
        let mut fields = Fields(&raw);
        let [blocks, keys, values] = [fields.u32()?, fields.u32()?, fields.u32()?];
        // Check the counts against the length of the index, so that a damaged count cannot cause a huge allocation.
        if u64::from(blocks) * BLOCK_ENTRY_BYTES as u64 > fields.0.len() as u64
            || values > VALUES_MAX
            || u64::from(values) != file.description.values
            || keys != file.keys
            || keys > values
        {
            return Err(MALFORMED);
        }
        let mut index = Index::new(file.seed, file.description.lsns.after);
        index.blocks.reserve_exact(blocks as usize);
        let (mut offset, mut count) = (HEADER_BYTES as u64, 0u64);
        for _ in 0..blocks {
            let [bytes, raw_bytes, of_block] = [fields.u32()?, fields.u32()?, fields.u32()?];
            count += u64::from(of_block);
            if of_block == 0 || count > u64::from(values) {
                return Err(MALFORMED);
            }
            index.blocks.push(BlockEntry { offset, raw_bytes, values: count as u32 });
            offset += u64::from(bytes);
        }
        if count != u64::from(values) || offset != file.index.offset {
            return Err(MALFORMED);
        }
        index.blocks_end = offset;
        (index.keys, index.values) = (keys, values);
        index.body = fields.0.to_vec();
        index.check_body(file)?;
        if index.chain_max != file.description.chain_max {
            return Err(MALFORMED);
        }
        index.complete(file.description.kind);
        Ok(index)
    }

    /// Checks all keys and values of the body, and finds its groups.
    fn check_body(&mut self, file: &LayerFile) -> Result<(), LayerError> {
        const KEYS: LayerError = LayerError::Malformed("layer index: keys");
        const VALUES: LayerError = LayerError::Malformed("layer index: values");
        let LsnRange { after, .. } = file.description.lsns;
        let mut rest = &self.body[..];
        let (mut place, mut grouping, mut before) = (Place::default(), Grouping::BEGIN, None::<Key>);
        for _ in 0..self.keys {
            let body_at = self.body.len() - rest.len();
            // A group's beginning depends on the previous keys only, so the number of this key's values does not matter yet.
            let begins = grouping.take(0);
            let shared = if begins { 0 } else { usize::from(*rest.split_off_first().ok_or(KEYS)?) };
            let mut bytes = before.map_or([0; KEY_BYTES], |key| key.to_bytes());
            let own = bytes.get_mut(shared..).ok_or(KEYS)?;
            own.copy_from_slice(rest.split_off(..own.len()).ok_or(KEYS)?);
            let key = Key::from_bytes(bytes);
            if before.is_some_and(|before| key <= before) || !file.description.keys.contains(key) {
                return Err(KEYS);
            }
            before = Some(key);
            if begins {
                self.groups.push(Group { body_at: body_at as u32, place });
            }
            let count = varint::take(&mut rest).and_then(|count| u32::try_from(count).ok()).ok_or(VALUES)?;
            if count == 0 || count > self.values - place.value {
                return Err(VALUES);
            }
            grouping.values = grouping.values.saturating_add(count);
            let (mut last, mut chain, mut is_started) = (after, 0, false);
            for number in 0..count {
                let entry = take_value(&mut rest, last, place).ok_or(VALUES)?;
                let fits = match file.description.kind {
                    LayerKind::Delta => file.description.lsns.contains(entry.lsn) && (number == 0 || entry.lsn > last),
                    LayerKind::Image => entry.lsn == after && count == 1 && entry.kind == ValueKind::Image,
                };
                let block = self.blocks.get(place.block as usize).ok_or(VALUES)?;
                let end = entry.at.checked_add(entry.bytes).filter(|end| *end <= block.raw_bytes).ok_or(VALUES)?;
                let ends_block = place.value + 1 == block.values;
                if !fits || ends_block && end != block.raw_bytes {
                    return Err(VALUES);
                }
                (last, chain) = (entry.lsn, if entry.kind.starts_page() { 1 } else { chain + 1 });
                is_started |= entry.kind.starts_page();
                self.oldest = self.oldest.min(entry.lsn);
                place = self.behind(&entry, place);
            }
            self.started_keys += u32::from(is_started);
            self.chain_max = self.chain_max.max(chain);
        }
        if !rest.is_empty() || place.value != self.values {
            return Err(VALUES);
        }
        Ok(())
    }

    /// Place of the value that follows `entry`, which lies at `place`.
    fn behind(&self, entry: &ValueEntry, place: Place) -> Place {
        let value = place.value + 1;
        match self.blocks.get(place.block as usize) {
            Some(block) if block.values == value => Place { value, block: place.block + 1, at: 0 },
            _ => Place { value, block: place.block, at: place.at + entry.bytes },
        }
    }
}

/// Decodes a value from the front of the index's body. `last` is the LSN of the key's previous value.
fn take_value(rest: &mut &[u8], last: Lsn, place: Place) -> Option<ValueEntry> {
    let lsn = Lsn(last.0.checked_add(varint::take(rest)?)?);
    let number = varint::take(rest)?;
    let kind = ValueKind::from_number((number & ((1 << KIND_BITS) - 1)) as u8 + 1)?;
    let bytes = u32::try_from(number >> KIND_BITS).ok()?;
    Some(ValueEntry { lsn, kind, block: place.block, at: place.at, bytes })
}

/// The values of one key, oldest first.
#[derive(Clone, Debug)]
pub struct Values<'a> {
    index: &'a Index,
    body_at: usize,
    place: Place,
    left: u32,
    last: Lsn,
}

impl Iterator for Values<'_> {
    type Item = ValueEntry;

    fn next(&mut self) -> Option<ValueEntry> {
        self.left = self.left.checked_sub(1)?;
        let mut rest = self.index.body.get(self.body_at..)?;
        let entry = take_value(&mut rest, self.last, self.place)?;
        self.body_at = self.index.body.len() - rest.len();
        self.last = entry.lsn;
        self.place = self.index.behind(&entry, self.place);
        Some(entry)
    }
}

/// The keys of an index from one group on, with their values.
#[derive(Clone, Debug)]
struct Keys<'a> {
    index: &'a Index,
    body_at: usize,
    place: Place,
    next_group: usize,
    key: [u8; KEY_BYTES],
}

impl<'a> Keys<'a> {
    /// Decodes the next key into `key` and returns its values. The end of the values is known only after they were read.
    fn enter(&mut self) -> Option<Values<'a>> {
        let body = &self.index.body[..];
        let mut rest = body.get(self.body_at..)?;
        let begins = self.index.groups.get(self.next_group).is_some_and(|group| group.body_at as usize == self.body_at);
        self.next_group += usize::from(begins);
        let shared = if begins { 0 } else { usize::from(*rest.split_off_first()?) };
        let own = self.key.get_mut(shared..)?;
        own.copy_from_slice(rest.split_off(..own.len())?);
        let left = u32::try_from(varint::take(&mut rest)?).ok()?;
        let body_at = body.len() - rest.len();
        Some(Values { index: self.index, body_at, place: self.place, left, last: self.index.after })
    }
}

impl<'a> Iterator for Keys<'a> {
    type Item = (Key, Values<'a>);

    fn next(&mut self) -> Option<(Key, Values<'a>)> {
        let values = self.enter()?;
        // Only a group's last key can have more than `GROUP_VALUES` values, and the next group says where they end.
        let end = values.place.value + values.left;
        (self.body_at, self.place) = match self.index.groups.get(self.next_group) {
            Some(group) if group.place.value == end => (group.body_at as usize, group.place),
            None if self.index.values == end => (self.index.body.len(), Place::default()),
            _ => {
                let mut behind = values.clone();
                behind.by_ref().for_each(drop);
                (behind.body_at, behind.place)
            }
        };
        Some((Key::from_bytes(self.key), values))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: each search for an absent page decoded the thousands of values of a neighbour, the length of a growing table.
    /// That took a fifth of all processor time in a load of 5 GB.
    #[test]
    fn search_does_not_decode_the_values_of_a_busy_neighbour() {
        let keys = [1, 2, 3].map(Key::first_of_hash);
        let mut index = Index::new(1, Lsn(10));
        for (key, count) in keys.into_iter().zip([1000, 1, 1000]) {
            (0..count).for_each(|value| index.push(key, Lsn(11 + value), ValueKind::Record, index.values, 1));
        }
        index.end_block(ByteRange { offset: index.blocks_end, bytes: 7 }, index.values);
        index.complete(LayerKind::Delta);

        // A search that decodes these bytes loses its place.
        for busy in [keys[0], keys[2]] {
            let begin = index.values_of(busy).body_at;
            index.body[begin..begin + 100].fill(0);
            index.body[begin..begin + 4].fill(0x80);
        }

        assert_eq!(keys[..], index.keys_from(Key::MIN).map(|(key, _)| key).collect::<Vec<_>>());
    }
}

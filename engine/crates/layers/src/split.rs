//! Writes one stream of values into a row of layers that together cover every key of a range.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet, VecDeque},
    vec::Vec,
};

use pgtypes::Lsn;

use crate::{
    error::PutError,
    identity::{LayerDescription, LayerId, LayerIdentity, LayerKind, LsnRange, ValueKind},
    key::{Key, KeyRange},
    writer::{FinishedLayer, LayerWriter},
};

/// A layer of images also ends when its pages, uncompressed, have this many times [`Split::layer_bytes_target`]. Nearly empty pages
/// compress 70 times: by its length alone a layer would get millions of them, and a read of one would load an index of tens of MB.
const RAW_FACTOR: u64 = 2;

/// Output of a [`SplitWriter`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LayerOutput {
    /// The next bytes of this layer's file.
    Bytes(LayerId, Vec<u8>),
    /// The last bytes of the current layer's file, with the finished layer.
    Finished(Box<FinishedLayer>),
    /// No file: an existing layer is extended to cover these positions.
    Longer(LayerDescription),
}

/// Where a row of layers is cut.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Split {
    /// The keys that the row covers as a whole.
    pub keys: KeyRange,
    /// A layer begins at each of these keys.
    pub cuts: BTreeSet<Key>,
    /// A layer also ends when it has reached this size. A layer of images then ends only at the end of a stripe: a reader of a
    /// block also reads the length of the block's stripe as of the same position, and a key range soon loses the history below
    /// its newest image.
    pub layer_bytes_target: u64,
    /// Existing layers whose positions end where the row's begin, by their first keys. Where the row has no value between two
    /// cuts, the existing layer is extended to the row's positions and no new one is written. Otherwise few changes in a shard
    /// with many tiles would create mostly empty layers.
    pub beneath: BTreeMap<Key, LayerDescription>,
}

impl Split {
    /// A row that is cut by size only.
    pub fn uncut(keys: KeyRange, layer_bytes_target: u64) -> Split {
        Split { keys, cuts: BTreeSet::new(), layer_bytes_target, beneath: BTreeMap::new() }
    }
}

/// Writes a row of layers with consecutive numbers.
#[derive(Debug)]
pub struct SplitWriter {
    split: Split,
    kind: LayerKind,
    level: u8,
    lsns: LsnRange,
    /// The layer that is being written: its identity and its first key.
    current: (LayerIdentity, Key),
    writer: LayerWriter,
    outputs: VecDeque<LayerOutput>,
}

impl SplitWriter {
    /// Writes delta layers of `level`. The first gets the identity `first`, the others the numbers that follow.
    pub fn deltas(first: LayerIdentity, level: u8, split: Split, lsns: LsnRange) -> SplitWriter {
        SplitWriter::new(first, split, LayerKind::Delta, level, lsns)
    }

    /// Writes image layers at `lsn`.
    pub fn images(first: LayerIdentity, split: Split, lsn: Lsn) -> SplitWriter {
        SplitWriter::new(first, split, LayerKind::Image, 1, LsnRange { after: lsn, through: lsn })
    }

    fn new(first: LayerIdentity, mut split: Split, kind: LayerKind, level: u8, lsns: LsnRange) -> SplitWriter {
        let keys = split.keys;
        split.cuts.retain(|cut| keys.begin < *cut && *cut < keys.end);
        let writer = begin(first, kind, level, keys.begin, lsns);
        SplitWriter { split, kind, level, lsns, current: (first, keys.begin), writer, outputs: VecDeque::new() }
    }

    /// Adds a value. The rules are those of [`LayerWriter::push`].
    ///
    /// # Errors
    /// The value is out of order, outside of the row's keys, or too large. The row cannot be used after an error.
    pub fn push(&mut self, key: Key, lsn: Lsn, kind: ValueKind, value: &[u8]) -> Result<(), PutError> {
        if !self.split.keys.contains(key) {
            return Err(PutError::OutOfRange);
        }
        while self.split.cuts.first().is_some_and(|cut| *cut <= key) {
            if let Some(cut) = self.split.cuts.pop_first() {
                self.cut(cut)?;
            }
        }
        if let Some(last) = self.writer.last_key().filter(|last| *last < key) {
            let target = self.split.layer_bytes_target;
            let has_many_pages = self.kind == LayerKind::Image && self.writer.raw_bytes() / RAW_FACTOR >= target;
            let is_long = self.writer.bytes() >= target || has_many_pages;
            let ends_stripe = last.hash() != key.hash();
            if self.writer.is_full() || is_long && (self.kind == LayerKind::Delta || key.hash() == 0) {
                self.cut(key)?;
            } else if is_long && ends_stripe {
                self.cut(Key::first_of_hash(key.hash()))?;
            }
        }
        self.writer.push(key, lsn, kind, value)?;
        let bytes = self.writer.take_output();
        if !bytes.is_empty() {
            self.outputs.push_back(LayerOutput::Bytes(self.writer.id(), bytes));
        }
        Ok(())
    }

    /// Ends the current layer before `key`, and begins the next one there.
    fn cut(&mut self, key: Key) -> Result<(), PutError> {
        let (identity, first_key) = self.current;
        let longer = self.longer(key);
        let next = if longer.is_some() { identity } else { after(identity) };
        let written = core::mem::replace(&mut self.writer, begin(next, self.kind, self.level, key, self.lsns));
        self.current = (next, key);
        debug_assert!(first_key < key, "a layer has keys");
        self.outputs.push_back(match longer {
            Some(layer) => LayerOutput::Longer(layer),
            None => LayerOutput::Finished(Box::new(written.finish(key)?)),
        });
        Ok(())
    }

    /// The layer beneath the current one, extended to the row's positions; `None` if the current layer has values, or no layer
    /// beneath has the same keys up to `end`. A cut layer is never extended: the values behind its cut would count again.
    fn longer(&self, end: Key) -> Option<LayerDescription> {
        let keys = KeyRange { begin: self.current.1, end };
        let beneath = self.split.beneath.get(&keys.begin).filter(|layer| !layer.is_cut)?;
        let fits = beneath.keys == keys && beneath.lsns.through == self.lsns.after && self.writer.last_key().is_none();
        fits.then_some(LayerDescription {
            lsns: LsnRange { after: beneath.lsns.after, through: self.lsns.through },
            ..*beneath
        })
    }

    /// The next bytes to write to files. Take them after each [`SplitWriter::push`]: otherwise they accumulate in memory.
    pub fn poll_output(&mut self) -> Option<LayerOutput> {
        self.outputs.pop_front()
    }

    /// Ends the row with its last layers.
    ///
    /// # Errors
    /// None, if every push succeeded.
    pub fn finish(mut self) -> Result<VecDeque<LayerOutput>, PutError> {
        while let Some(cut) = self.split.cuts.pop_first() {
            self.cut(cut)?;
        }
        let end = self.split.keys.end;
        let last = match self.longer(end) {
            Some(layer) => LayerOutput::Longer(layer),
            None => LayerOutput::Finished(Box::new(self.writer.finish(end)?)),
        };
        self.outputs.push_back(last);
        Ok(self.outputs)
    }
}

fn begin(identity: LayerIdentity, kind: LayerKind, level: u8, begin: Key, lsns: LsnRange) -> LayerWriter {
    match kind {
        LayerKind::Delta => LayerWriter::delta(identity, level, begin, lsns),
        LayerKind::Image => LayerWriter::image(identity, begin, lsns.through),
    }
}

fn after(identity: LayerIdentity) -> LayerIdentity {
    LayerIdentity { id: LayerId { number: identity.id.number + 1, ..identity.id }, ..identity }
}

#[cfg(test)]
mod tests {
    use pgtypes::{BranchId, ClusterId};
    use wal::{Fork, RelFileLocator};

    use super::*;
    use crate::{
        Edit, Indexes, LayerDescription, LayerMap, PlanError, Striping, collect,
        identity::{ShardGeneration, ShardId},
    };

    #[test]
    fn part_without_values_extends_the_layer_beneath() {
        let cluster = ClusterId([1; 16]);
        let id =
            |number| LayerId { branch: BranchId([2; 16]), shard: ShardId(0), generation: ShardGeneration(1), number };
        let cuts: Vec<Key> = [100, 200].map(Key::first_of_hash).into();
        let beneath = LayerDescription {
            id: id(3),
            kind: LayerKind::Delta,
            level: 1,
            keys: KeyRange { begin: cuts[0], end: cuts[1] },
            lsns: LsnRange { after: Lsn(10), through: Lsn(20) },
            file_bytes: 500,
            values: 7,
            chain_max: 1,
            is_cut: false,
        };
        let mut split = Split::uncut(KeyRange::ALL, 1 << 20);
        split.cuts.extend(&cuts);
        split.beneath.insert(cuts[0], beneath);
        let lsns = LsnRange { after: Lsn(20), through: Lsn(30) };
        let mut writer = SplitWriter::deltas(LayerIdentity { cluster, id: id(50), stripe_blocks: 16 }, 1, split, lsns);
        writer.push(Key::first_of_hash(1), Lsn(25), ValueKind::Record, b"a record").unwrap();

        let row = writer.finish().unwrap().into_iter().filter(|output| !matches!(output, LayerOutput::Bytes(..)));
        let row: Vec<LayerOutput> = row.collect();

        let [LayerOutput::Finished(first), LayerOutput::Longer(longer), LayerOutput::Finished(last)] = &row[..] else {
            panic!("{row:?}")
        };
        assert_eq!(
            (id(50), 1, cuts[0]),
            (first.file.description.id, first.file.description.values, first.file.description.keys.end)
        );
        assert_eq!(
            (id(51), 0, cuts[1]),
            (last.file.description.id, last.file.description.values, last.file.description.keys.begin)
        );
        assert_eq!(LayerDescription { lsns: LsnRange { after: Lsn(10), through: Lsn(30) }, ..beneath }, *longer);
        assert!(longer.is_of(&beneath) && !beneath.is_of(longer));
    }

    /// Regression: layers were cut by their compressed length only, so one of nearly empty pages covered 18 GB.
    #[test]
    fn image_layers_of_empty_pages_end_by_their_raw_bytes() {
        let id = LayerId { branch: BranchId([2; 16]), shard: ShardId(0), generation: ShardGeneration(1), number: 1 };
        let identity = LayerIdentity { cluster: ClusterId([1; 16]), id, stripe_blocks: 16 };
        let mut writer = SplitWriter::images(identity, Split::uncut(KeyRange::ALL, 16 * 8192), Lsn(100));
        let relation = RelFileLocator { tablespace: 1663, database: 5, relation: 16384 };
        let striping = Striping { stripe_blocks: 16 };
        let keys: BTreeSet<Key> = (0..160).map(|block| striping.block(relation, Fork::Main, block)).collect();
        for key in keys {
            writer.push(key, Lsn(100), ValueKind::Image, &[0; 8192]).unwrap();
        }

        let values = writer.finish().unwrap().into_iter().filter_map(|output| match output {
            LayerOutput::Finished(layer) => Some(layer.file.description.values),
            LayerOutput::Bytes(..) | LayerOutput::Longer(_) => None,
        });

        assert_eq!([32; 5], values.collect::<Vec<_>>()[..]);
    }

    /// Regression: where a block and its stripe's length lay in two tiles, the tile with the length could lose its history first.
    /// A merge that needed an image of the block then failed with `MissingLayer`, and compaction of the whole shard stood still.
    #[test]
    fn image_layers_end_between_stripes() {
        let id = LayerId { branch: BranchId([2; 16]), shard: ShardId(0), generation: ShardGeneration(1), number: 1 };
        let cluster = ClusterId([1; 16]);
        let split = Split::uncut(KeyRange::ALL, 40_000);
        let mut writer = SplitWriter::images(LayerIdentity { cluster, id, stripe_blocks: 16 }, split, Lsn(100));
        let striping = Striping { stripe_blocks: 16 };
        let relation = RelFileLocator { tablespace: 1663, database: 5, relation: 16384 };
        let mut keys: Vec<Key> = (0..160).map(|block| striping.block(relation, Fork::Main, block)).collect();
        keys.extend((0..10).map(|stripe| striping.stripe_size(relation, Fork::Main, stripe)));
        keys.sort_unstable();
        // Bytes that do not compress.
        let page: Vec<u8> = (0..8192u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        let mut layers = Vec::new();
        for key in keys {
            writer.push(key, Lsn(100), ValueKind::Image, &page).unwrap();
            layers.extend(core::iter::from_fn(|| writer.poll_output()));
        }
        layers.extend(writer.finish().unwrap());
        let tiles: Vec<LayerDescription> = layers
            .iter()
            .filter_map(|output| match output {
                LayerOutput::Finished(layer) => Some(layer.file.description),
                LayerOutput::Bytes(..) | LayerOutput::Longer(_) => None,
            })
            .collect();
        assert_eq!(10, tiles.len());

        // Every tile has a band; the first five tiles get new images, which hide their history.
        let mut map = LayerMap::new(KeyRange::ALL, Lsn(100));
        let numbered = |layer: &LayerDescription, number| LayerId { number, ..layer.id };
        let band = |(tile, number): (&LayerDescription, u64)| LayerDescription {
            id: numbered(tile, number),
            kind: LayerKind::Delta,
            level: 1,
            lsns: LsnRange { after: Lsn(100), through: Lsn(200) },
            ..*tile
        };
        let image = |(tile, number): (&LayerDescription, u64)| LayerDescription {
            id: numbered(tile, number),
            lsns: LsnRange { after: Lsn(200), through: Lsn(200) },
            ..*tile
        };
        let mut add = tiles.clone();
        add.extend(tiles.iter().zip(100..).map(band));
        add.extend(tiles[..5].iter().zip(200..).map(image));
        map.apply(&Edit { remove: Vec::new(), add }).unwrap();
        map.raise_horizon(Lsn(200));
        let gone = collect(&map);
        assert_eq!(10, gone.remove.len());
        map.apply(&gone).unwrap();
        // Without indexes, planning ends with `IndexNeeded` at the first layer that covers the position.
        struct NoIndexes;
        impl Indexes for NoIndexes {
            fn index(&self, _: LayerId) -> Option<&crate::Index> {
                None
            }
        }
        let is_there =
            |key| !matches!(map.plan_kept(key, Lsn(150), Lsn::INVALID, &NoIndexes), Err(PlanError::MissingLayer(_)));
        for block in 0..160 {
            let length = striping.stripe_size(relation, Fork::Main, striping.stripe_of(block));
            let key = striping.block(relation, Fork::Main, block);
            assert_eq!(is_there(key), is_there(length), "block {block}");
        }
    }
}

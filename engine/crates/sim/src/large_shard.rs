//! The real layer map and manifest of a shard of any size, whose layers are only descriptions. `main.rs` times the work on them.
//!
//! Pages do not compress, and the shard has as many live layers as compaction allows, but no history. Figures:
//! `docs/internals/scaling.md`.

use layers::{
    Choice, Edit, HashRange, Index, Indexes, Key, KeyRange, LayerDescription, LayerFacts, LayerId, LayerIdentity,
    LayerKind, LayerMap, LayerWriter, Limits, LsnRange, Manifest, ManifestError, ShardGeneration, ShardId, Striping,
    choose,
};
use pgtypes::{BranchId, ClusterId, FrameSummary, LogId, Lsn, PgMajor, PgTimeline, SystemId};

use crate::uploads::{LAYER_BYTES, PAGE_BYTES, divide};

/// Each band has this part of the bytes of the layer below it, so that no merge is due.
const BAND_SHARE: u64 = 4;

pub struct LargeShard {
    map: LayerMap,
    /// The newest layer of level 0.
    newest: LayerDescription,
    index: EmptyIndex,
}

impl LargeShard {
    /// A shard with `bytes` of pages.
    pub fn new(bytes: u64) -> LargeShard {
        let Limits { bands_max, level0_max, .. } = Limits::DEFAULT;
        let all = KeyRange { begin: Key::first_of_hash(0), end: Key::first_of_hash(u32::MAX) };
        let mut number = 0;
        // The image is at height 0, and a delta layer covers one position for each height.
        let mut layer = |keys, height: u32| {
            number += 1;
            let (kind, through) =
                (if height == 0 { LayerKind::Image } else { LayerKind::Delta }, u64::from(height) + 1);
            LayerDescription {
                id: LayerId { number, ..LayerId::default() },
                kind,
                level: u8::from(height <= bands_max),
                keys,
                lsns: LsnRange { after: Lsn(u64::from(height.max(1))), through: Lsn(through) },
                file_bytes: LAYER_BYTES / BAND_SHARE.pow(height),
                values: LAYER_BYTES / PAGE_BYTES,
                chain_max: 1,
                is_cut: false,
            }
        };
        let mut add = Vec::new();
        for tile in divide(all, bytes.div_ceil(LAYER_BYTES)) {
            add.extend((0..=bands_max).map(|height| layer(tile, height)));
        }
        add.extend((1..=level0_max).map(|above| layer(all, bands_max + above)));
        let newest = add[add.len() - 1];
        let mut map = LayerMap::new(all, Lsn(1));
        map.apply(&Edit { remove: Vec::new(), add }).expect("the layers do not overlap");
        let identity = LayerIdentity { cluster: ClusterId::default(), id: newest.id, stripe_blocks: 1 };
        let empty = LayerWriter::delta(identity, 0, all.begin, newest.lsns).finish(all.end);
        LargeShard { map, newest, index: EmptyIndex(empty.expect("the layer has keys").index) }
    }

    pub fn layer_count(&self) -> usize {
        self.map.layers().count()
    }

    /// Encodes the manifest, as the shard does for each new layer; returns its length.
    ///
    /// # Errors
    /// The shard has more layers than a manifest can name.
    pub fn manifest_bytes(&self) -> Result<usize, ManifestError> {
        let record_end = self.map.through();
        let manifest = Manifest {
            log: LogId { cluster: ClusterId::default(), branch: BranchId::default() },
            shard: ShardId(0),
            generation: ShardGeneration(1),
            sequence: 1,
            range: HashRange::even_part(0, 1),
            stripe_blocks: Striping::DEFAULT.stripe_blocks,
            system_id: SystemId(1),
            major: PgMajor::ALL[0],
            segment_bytes: 16 << 20,
            checksums: true,
            horizon: self.map.horizon(),
            through: FrameSummary {
                record_end,
                record_start: Lsn::INVALID,
                timeline: PgTimeline(1),
                max_full_xid: 3,
                commit_timestamp: 0,
            },
            next_layer: 1,
            map_version: 0,
            knows_branches: false,
            has_length_lists: true,
            layers: self.map.layers().copied().collect(),
        };
        Ok(manifest.encode()?.len())
    }

    /// Replaces one layer of level 0.
    pub fn edit(&mut self) {
        self.map.apply(&Edit::replace(&[self.newest], vec![self.newest], &[])).expect("the layer is in the map");
    }

    /// Looks at every tile for work, as the shard does after each edit.
    pub fn plan_compaction(&self) {
        assert_eq!(Choice::Nothing, choose(&self.map, &Limits::DEFAULT, &LayerFacts::default()));
    }

    /// Plans reads all over the shard, each through all layers down to the image.
    pub fn plan_reads(&self, count: u32) {
        for key in (0..count).map(|number| Key::first_of_hash(u32::MAX / count * number)) {
            let plan = self.map.plan_read(key, self.newest.lsns.through, Lsn::INVALID, &self.index);
            std::hint::black_box(plan.expect("layers cover every key"));
        }
    }
}

/// Stands for the index of every layer.
struct EmptyIndex(Index);

impl Indexes for EmptyIndex {
    fn index(&self, _: LayerId) -> Option<&Index> {
        Some(&self.0)
    }
}

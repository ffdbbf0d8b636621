//! The manifest: everything that is stored of a shard in addition to its layers. Bytes: `docs/formats/manifest.md`.
//!
//! To open a shard, a page server reads its newest manifest, builds the [`crate::LayerMap`] from it, and asks for WAL from
//! [`Manifest::through`] on. Knows nothing about where manifests are stored: see `remote-storage`.

use alloc::{collections::BTreeSet, vec::Vec};

use pgtypes::{BranchId, ClusterId, FrameSummary, LogId, Lsn, PgMajor, PgTimeline, SystemId, UnknownMajor};
use thiserror::Error;

use crate::{
    error::LayerError,
    format::{Fields, kind_number, kind_of_number, put},
    identity::{LayerDescription, LayerId, LayerKind, LsnRange, ShardGeneration, ShardId},
    key::{HashRange, KEY_BYTES, Key, KeyRange},
};

/// The highest version that can be read. A shard writes the lowest that it can: 5 if it has lists of lengths, else 4 if its major
/// is not 17, else 3 if its lakebase has branches, else 2 if it took part in a split or merge, else 1.
pub const MANIFEST_VERSION: u16 = 5;
/// The most layers that a manifest names. Their manifest has 120 MB; compaction leaves far fewer. A shard with more has to be
/// compacted or split before it can write another manifest.
pub const MANIFEST_LAYERS_MAX: usize = 1 << 20;

const MAGIC: &[u8; 8] = b"LBMANIF\0";
const HEADER_BYTES: usize = 160;
/// Later versions have [`Manifest::map_version`] behind the header of version 1.
const MAP_VERSION_BYTES: usize = 8;
/// From version 3 on, they then name the *sources*: the other branches whose layers the shard has.
const SOURCE_BYTES: usize = 32;
const LAYER_BYTES: usize = 112;
const CHECKSUM_BYTES: usize = 4;
/// The flags. The second one exists from version 4 on.
const HAS_CHECKSUMS: u8 = 1;
const KNOWS_BRANCHES: u8 = 2;

/// The durable state of a shard: its layers, and the position up to which they have the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Manifest {
    pub log: LogId,
    pub shard: ShardId,
    /// Generation of the owner that wrote the manifest.
    pub generation: ShardGeneration,
    /// Counts the manifests of that owner, from 1. The manifest with the highest (generation, sequence) is the shard's state.
    pub sequence: u64,
    /// The shard's part of the hash space.
    pub range: HashRange,
    /// [`crate::Striping::stripe_blocks`] of the lakebase: a power of two.
    pub stripe_blocks: u32,
    /// System identifier in PostgreSQL's `pg_control`.
    pub system_id: SystemId,
    /// The major that writes the log. The history from before an upgrade has records of an earlier one. Except for 17 the format
    /// is version 4, so that an engine that knows only 17 refuses the shard instead of misreading its records.
    pub major: PgMajor,
    /// Bytes of a WAL segment of PostgreSQL: a power of two from 1 MiB to 1 GiB.
    pub segment_bytes: u32,
    /// Whether PostgreSQL's pages carry checksums (`data_checksum_version` is not 0).
    pub checksums: bool,
    /// The oldest LSN as of which pages can be read; at most the end of `through`.
    pub horizon: Lsn,
    /// The layers have the log up to here, and the feed resumes from here.
    pub through: FrameSummary,
    /// Number of this owner's next layer: higher than that of every layer it ever wrote, including those that no manifest names.
    pub next_layer: u64,
    /// Version of the shard map that began the last split or merge in which the shard took part; 0 if there was none. A parent
    /// tells its heirs with it that it knows of them. Above 0 the format is version 2, so that an engine that knows no shared
    /// layers refuses the shard instead of removing them.
    pub map_version: u64,
    /// Whether the shard may share layers with other branches. The format is then version 3, so that an engine that knows no
    /// branches refuses the shard instead of removing their layers.
    pub knows_branches: bool,
    /// Whether the layers may have lists of lengths ([`crate::Metadata::Lengths`]). The format is then version 5, so that an engine
    /// that knows no lists refuses the shard instead of changing lengths without them.
    pub has_length_lists: bool,
    /// The layers, each piece once. Layers of other shards and branches may be among them. [`Manifest::decode`] sorts them by
    /// their identities.
    pub layers: Vec<LayerDescription>,
}

/// Why a manifest cannot be read or written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ManifestError {
    #[error("not a manifest")]
    NotAManifest,
    /// Another version of the engine wrote the manifest.
    #[error(
        "manifest format {found} is not known: this engine reads 1 to {MANIFEST_VERSION}; \
         use a version of lakebase that reads format {found}"
    )]
    UnknownVersion {
        /// Version number in the manifest.
        found: u16,
    },
    #[error("manifest: {0}")]
    Major(#[from] UnknownMajor),
    #[error("manifest: checksum mismatch")]
    Checksum,
    /// The manifest is truncated, or bytes follow it.
    #[error("manifest: {found} bytes, expected {expected}")]
    Length {
        /// Actual number of bytes.
        found: u64,
        /// Expected number of bytes.
        expected: u64,
    },
    /// The contents are invalid: a bug of the program that wrote them.
    #[error("manifest: {0}")]
    Malformed(&'static str),
    /// More than [`MANIFEST_LAYERS_MAX`] layers.
    #[error("manifest: {0} layers are too many, {MANIFEST_LAYERS_MAX} is the most: compact or split the shard")]
    TooManyLayers(usize),
}

impl From<LayerError> for ManifestError {
    fn from(error: LayerError) -> Self {
        match error {
            LayerError::Malformed(what) => ManifestError::Malformed(what),
            // Cannot happen: the decoders of a manifest's fields return only `Malformed`.
            _ => ManifestError::Malformed("field"),
        }
    }
}

impl Manifest {
    /// Encodes the manifest. Equal manifests have equal bytes, whatever the order of their layers.
    ///
    /// # Errors
    /// The manifest breaks a rule that [`Manifest::decode`] checks, which is the caller's fault, or has more than
    /// [`MANIFEST_LAYERS_MAX`] layers.
    pub fn encode(&self) -> Result<Vec<u8>, ManifestError> {
        let mut layers: Vec<&LayerDescription> = self.layers.iter().collect();
        layers.sort_unstable_by_key(|layer| layer.piece());
        self.check(layers.iter().copied())?;
        let sources = self.sources();
        let mut bytes = Vec::with_capacity(HEADER_BYTES + layers.len() * LAYER_BYTES + CHECKSUM_BYTES);
        bytes.extend_from_slice(MAGIC);
        put(&mut bytes, self.version());
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        put(
            &mut bytes,
            flag(HAS_CHECKSUMS, self.checksums) | flag(KNOWS_BRANCHES, self.knows_branches && self.version() > 3),
        );
        put(&mut bytes, self.major.stated().unwrap_or(0) as u8);
        put(&mut bytes, self.shard.0);
        bytes.extend_from_slice(&self.log.cluster.0);
        bytes.extend_from_slice(&self.log.branch.0);
        put(&mut bytes, self.generation.0);
        put(&mut bytes, self.sequence);
        put(&mut bytes, self.range.begin);
        put(&mut bytes, self.range.end);
        put(&mut bytes, self.system_id.0);
        put(&mut bytes, self.stripe_blocks);
        put(&mut bytes, self.segment_bytes);
        put(&mut bytes, self.horizon.0);
        put(&mut bytes, self.through.record_end.0);
        put(&mut bytes, self.through.record_start.0);
        put(&mut bytes, self.through.max_full_xid);
        put(&mut bytes, self.through.commit_timestamp as u64);
        put(&mut bytes, self.through.timeline.0);
        put(&mut bytes, layers.len() as u32);
        put(&mut bytes, self.next_layer);
        put(&mut bytes, sources.len() as u32);
        bytes.resize(HEADER_BYTES, 0);
        if self.version() > 1 {
            put(&mut bytes, self.map_version);
        }
        for source in &sources {
            bytes.extend_from_slice(&self.log.cluster.0);
            bytes.extend_from_slice(&source.0);
        }
        for layer in layers {
            put_layer(&mut bytes, layer, sources.binary_search(&layer.id.branch).map_or(0, |at| at as u16 + 1));
        }
        let crc = wal::crc32c(0, &bytes);
        put(&mut bytes, crc);
        Ok(bytes)
    }

    /// Decodes a manifest.
    ///
    /// # Errors
    /// The manifest is damaged, truncated or of another version, or breaks a rule.
    pub fn decode(bytes: &[u8]) -> Result<Manifest, ManifestError> {
        let expected = |bytes: usize| bytes as u64;
        if bytes.len() < 10 || &bytes[..8] != MAGIC {
            return Err(ManifestError::NotAManifest);
        }
        // Check the version before length and checksum, because a later version may have both elsewhere.
        let found = u16::from_le_bytes([bytes[8], bytes[9]]);
        if !(1..=MANIFEST_VERSION).contains(&found) {
            return Err(ManifestError::UnknownVersion { found });
        }
        let header_bytes = if found == 1 { HEADER_BYTES } else { HEADER_BYTES + MAP_VERSION_BYTES };
        let least = header_bytes + CHECKSUM_BYTES;
        if bytes.len() < least {
            return Err(ManifestError::Length { found: bytes.len() as u64, expected: expected(least) });
        }
        let (summed, crc) = bytes.split_at(bytes.len() - CHECKSUM_BYTES);
        if crc != wal::crc32c(0, summed).to_le_bytes() {
            return Err(ManifestError::Checksum);
        }
        let (header, rest) = summed.split_at(header_bytes);
        let (mut manifest, source_count, layer_count) = decode_header(header, found)?;
        // Checks the numbers against the bytes before it allocates memory for them.
        let length = u64::from(source_count) * SOURCE_BYTES as u64 + u64::from(layer_count) * LAYER_BYTES as u64;
        if rest.len() as u64 != length {
            return Err(ManifestError::Length {
                found: bytes.len() as u64,
                expected: length.saturating_add(expected(least)),
            });
        }
        let (sources, described) = rest.split_at(source_count as usize * SOURCE_BYTES);
        let mut branches = Vec::from([manifest.log.branch]);
        for mut source in sources.as_chunks::<SOURCE_BYTES>().0.iter().map(|source| Fields(source)) {
            if ClusterId(source.array()?) != manifest.log.cluster {
                return Err(ManifestError::Malformed("a source is of another lakebase"));
            }
            branches.push(BranchId(source.array()?));
        }
        let layers = described.as_chunks::<LAYER_BYTES>().0.iter().map(|layer| decode_layer(layer, &branches));
        manifest.layers = layers.collect::<Result<_, _>>()?;
        manifest.check(manifest.layers.iter())?;
        if manifest.sources() != branches[1..] {
            return Err(ManifestError::Malformed("the sources are not those of the layers"));
        }
        Ok(manifest)
    }

    fn version(&self) -> u16 {
        match (self.knows_branches, self.map_version) {
            _ if self.has_length_lists => 5,
            _ if self.major.stated().is_some() => 4,
            (true, _) => 3,
            (false, 1..) => 2,
            (false, 0) => 1,
        }
    }

    /// The other branches whose layers the manifest names, ascending.
    fn sources(&self) -> Vec<BranchId> {
        let others = self.layers.iter().map(|layer| layer.id.branch).filter(|branch| *branch != self.log.branch);
        others.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Checks the rules of a manifest. `layers` are sorted by their identities.
    fn check<'a>(&self, layers: impl ExactSizeIterator<Item = &'a LayerDescription>) -> Result<(), ManifestError> {
        let malformed = |what| Err(ManifestError::Malformed(what));
        if layers.len() > MANIFEST_LAYERS_MAX {
            return Err(ManifestError::TooManyLayers(layers.len()));
        }
        if self.range.begin >= self.range.end || self.range.end > HashRange::ALL.end {
            return malformed("range of hashes");
        }
        if !self.stripe_blocks.is_power_of_two() {
            return malformed("blocks of a stripe");
        }
        if !self.segment_bytes.is_power_of_two() || !(1 << 20..=1 << 30).contains(&self.segment_bytes) {
            return malformed("bytes of a segment");
        }
        if self.horizon > self.through.record_end {
            return malformed("the horizon is ahead of the log");
        }
        if self.sources().len() > if self.knows_branches { u16::MAX.into() } else { 0 } {
            return malformed("log of a layer");
        }
        let mut before: Option<&LayerDescription> = None;
        for layer in layers {
            let is_next_piece =
                |before: &LayerDescription| before.is_cut && layer.is_cut && before.keys.end <= layer.keys.begin;
            if before.is_some_and(|before| before.id > layer.id || before.id == layer.id && !is_next_piece(before)) {
                return malformed("layers are out of order or named twice");
            }
            before = Some(layer);
            if layer.is_cut && self.version() == 1 {
                return malformed("reserved bytes");
            }
            let (keys, lsns) = (layer.keys, layer.lsns);
            let image = layer.kind == LayerKind::Image;
            if keys.is_empty() || !(lsns.after < lsns.through || image && lsns.after == lsns.through) {
                return malformed("ranges of a layer");
            }
            if layer.lsns.through > self.through.record_end {
                return malformed("a layer is ahead of the log");
            }
            let own = (layer.id.branch, layer.id.shard, layer.id.generation)
                == (self.log.branch, self.shard, self.generation);
            if own && layer.id.number >= self.next_layer {
                return malformed("number of the next layer");
            }
        }
        Ok(())
    }
}

/// Decodes everything but the sources and the layers; returns how many of each have to follow.
fn decode_header(header: &[u8], version: u16) -> Result<(Manifest, u32, u32), ManifestError> {
    let mut fields = Fields(&header[10..]);
    let flags = fields.u8()?;
    if flags > if version > 3 { HAS_CHECKSUMS | KNOWS_BRANCHES } else { HAS_CHECKSUMS } {
        return Err(ManifestError::Malformed("flags"));
    }
    let stated = u32::from(fields.u8()?);
    let major = PgMajor::of_stated((version == 4 || version > 4 && stated != 0).then_some(stated))?;
    let shard = ShardId(fields.u32()?);
    let log = LogId { cluster: ClusterId(fields.array()?), branch: BranchId(fields.array()?) };
    let generation = ShardGeneration(fields.u64()?);
    let sequence = fields.u64()?;
    let range = HashRange { begin: fields.u64()?, end: fields.u64()? };
    let system_id = SystemId(fields.u64()?);
    let stripe_blocks = fields.u32()?;
    let segment_bytes = fields.u32()?;
    let horizon = Lsn(fields.u64()?);
    let mut through = FrameSummary {
        record_end: Lsn(fields.u64()?),
        record_start: Lsn(fields.u64()?),
        max_full_xid: fields.u64()?,
        commit_timestamp: fields.u64()? as i64,
        ..FrameSummary::default()
    };
    through.timeline = PgTimeline(fields.u32()?);
    let count = fields.u32()?;
    let next_layer = fields.u64()?;
    let (sources, unused) = (fields.u32()?, fields.u32()?);
    if major.stated().unwrap_or(0) != stated || unused != 0 || version < 3 && sources != 0 {
        return Err(ManifestError::Malformed("reserved bytes"));
    }
    let map_version = if version == 1 { 0 } else { fields.u64()? };
    if version == 2 && map_version == 0 {
        return Err(ManifestError::Malformed("version of the shard map"));
    }
    let manifest = Manifest {
        log,
        shard,
        generation,
        sequence,
        range,
        stripe_blocks,
        system_id,
        major,
        segment_bytes,
        checksums: flags & HAS_CHECKSUMS != 0,
        horizon,
        through,
        next_layer,
        map_version,
        knows_branches: version == 3 || flags & KNOWS_BRANCHES != 0,
        has_length_lists: version == 5,
        layers: Vec::new(),
    };
    Ok((manifest, sources, count))
}

/// `log` is 0 for a layer of the manifest's own branch, else the number of its source, from 1.
fn put_layer(bytes: &mut Vec<u8>, layer: &LayerDescription, log: u16) {
    put(bytes, layer.id.shard.0);
    put(bytes, kind_number(layer.kind));
    put(bytes, layer.level);
    put(bytes, log);
    put(bytes, layer.id.generation.0);
    put(bytes, layer.id.number);
    put(bytes, layer.lsns.after.0);
    put(bytes, layer.lsns.through.0);
    put(bytes, layer.file_bytes);
    put(bytes, layer.values);
    put(bytes, layer.chain_max);
    bytes.extend_from_slice(&layer.keys.begin.to_bytes());
    bytes.extend_from_slice(&layer.keys.end.to_bytes());
    put(bytes, u64::from(layer.is_cut));
}

/// `branches` are the manifest's own, and then its sources.
fn decode_layer(bytes: &[u8], branches: &[BranchId]) -> Result<LayerDescription, ManifestError> {
    let mut fields = Fields(bytes);
    let shard = ShardId(fields.u32()?);
    let kind = kind_of_number(fields.u8()?)?;
    let level = fields.u8()?;
    let log = usize::from(u16::from_le_bytes(fields.array()?));
    let branch = *branches.get(log).ok_or(ManifestError::Malformed("log of a layer"))?;
    let id = LayerId { branch, shard, generation: ShardGeneration(fields.u64()?), number: fields.u64()? };
    let lsns = LsnRange { after: Lsn(fields.u64()?), through: Lsn(fields.u64()?) };
    let (file_bytes, values) = (fields.u64()?, fields.u64()?);
    let chain_max = fields.u32()?;
    let mut key = || fields.array::<KEY_BYTES>().map(Key::from_bytes);
    let keys = KeyRange { begin: key()?, end: key()? };
    let is_cut = match fields.u64()? {
        0 => false,
        1 => true,
        _ => return Err(ManifestError::Malformed("reserved bytes")),
    };
    Ok(LayerDescription { id, kind, level, keys, lsns, file_bytes, values, chain_max, is_cut })
}

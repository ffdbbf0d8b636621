//! The keys of objects, as in `docs/formats/object-store.md`.

use layers::{LayerId, ShardGeneration, ShardId};
use pgtypes::{ClusterId, LogId, Lsn};

/// The directory that has all objects of a lakebase, and none of other lakebases.
pub(crate) fn lakebase(cluster: ClusterId) -> String {
    cluster.to_string()
}

pub(crate) fn cluster(cluster: ClusterId) -> String {
    format!("{cluster}/cluster.json")
}

pub(crate) fn branch_lists(cluster: ClusterId) -> String {
    format!("{cluster}/branch-lists")
}

pub(crate) fn branch_list(cluster: ClusterId, version: u64) -> String {
    format!("{}/{version:016x}", branch_lists(cluster))
}

pub(crate) fn borrowed_directory(cluster: ClusterId) -> String {
    format!("{cluster}/borrowed")
}

pub(crate) fn borrowed(log: LogId) -> String {
    format!("{}/{}", borrowed_directory(log.cluster), log.branch)
}

pub(crate) fn wal(log: LogId) -> String {
    format!("{log}/wal")
}

pub(crate) fn segment(log: LogId, start: Lsn) -> String {
    format!("{}.lz4", plain_segment(log, start))
}

/// A segment that an earlier release archived without compression.
pub(crate) fn plain_segment(log: LogId, start: Lsn) -> String {
    format!("{}/{:016x}", wal(log), start.0)
}

/// Parses the key of a segment of either kind.
pub(crate) fn segment_start(key: &str) -> Option<Lsn> {
    number(name(key.strip_suffix(".lz4").unwrap_or(key))).map(Lsn)
}

/// The directory that has one directory per space of scratch objects.
pub(crate) fn scratch(log: LogId) -> String {
    format!("{log}/scratch")
}

pub(crate) fn scratch_space(log: LogId, space: u128) -> String {
    format!("{}/{space:032x}", scratch(log))
}

pub(crate) fn scratch_object(log: LogId, space: u128, object: u64) -> String {
    format!("{}/{object:016x}", scratch_space(log, space))
}

/// The directory that has one directory per shard.
pub(crate) fn shards(log: LogId) -> String {
    format!("{log}/shards")
}

pub(crate) fn shard_directory(log: LogId, shard: ShardId) -> String {
    format!("{}/{:08x}", shards(log), shard.0)
}

pub(crate) fn shard_maps(log: LogId) -> String {
    format!("{log}/shard-maps")
}

pub(crate) fn shard_map(log: LogId, version: u64) -> String {
    format!("{}/{version:016x}", shard_maps(log))
}

/// The directories below that of a shard.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Claims,
    Manifests,
    Layers,
    Files,
}

pub(crate) fn directory(log: LogId, shard: ShardId, kind: Kind) -> String {
    let kind = match kind {
        Kind::Claims => "claims",
        Kind::Manifests => "manifests",
        Kind::Layers => "layers",
        Kind::Files => "files",
    };
    format!("{}/{kind}", shard_directory(log, shard))
}

pub(crate) fn claim(log: LogId, shard: ShardId, generation: ShardGeneration) -> String {
    format!("{}/{:016x}", directory(log, shard, Kind::Claims), generation.0)
}

pub(crate) fn manifest(log: LogId, shard: ShardId, version: ManifestVersion) -> String {
    versioned(log, shard, Kind::Manifests, version)
}

pub(crate) fn files(log: LogId, shard: ShardId, version: ManifestVersion) -> String {
    versioned(log, shard, Kind::Files, version)
}

pub(crate) fn versioned(log: LogId, shard: ShardId, kind: Kind, version: ManifestVersion) -> String {
    let ManifestVersion { generation, sequence } = version;
    format!("{}/{:016x}-{sequence:016x}", directory(log, shard, kind), generation.0)
}

/// The key of a layer in the store of lakebase `cluster`.
pub fn layer(cluster: ClusterId, id: LayerId) -> String {
    let log = LogId { cluster, branch: id.branch };
    format!("{}/{:016x}-{:016x}", directory(log, id.shard, Kind::Layers), id.generation.0, id.number)
}

pub(crate) fn is_layer(key: &str) -> bool {
    key.rsplit_once('/').is_some_and(|(directory, file)| name(directory) == "layers" && pair(file).is_some())
}

/// Version of a shard's manifest, or of its object with the files that are not in WAL. The highest one is the current state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ManifestVersion {
    /// Generation of the owner that wrote the object.
    pub generation: ShardGeneration,
    /// Number of the object among those of the same owner.
    pub sequence: u64,
}

/// Parses 16 lower-case hexadecimal digits.
pub(crate) fn number(text: &str) -> Option<u64> {
    let digits = text.len() == 16 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    digits.then(|| u64::from_str_radix(text, 16).ok()).flatten()
}

/// Parses the name of a shard's directory.
pub(crate) fn shard(name: &str) -> Option<ShardId> {
    let shard = ShardId(u32::from_str_radix(name, 16).ok()?);
    (name == format!("{:08x}", shard.0)).then_some(shard)
}

/// Parses two such numbers with a dash between them.
pub(crate) fn pair(text: &str) -> Option<(u64, u64)> {
    let (left, right) = text.split_once('-')?;
    Some((number(left)?, number(right)?))
}

pub(crate) fn name(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgtypes::BranchId;

    const LOG: LogId = LogId { cluster: ClusterId([0x11; 16]), branch: BranchId([0x22; 16]) };

    /// If this test fails, the engine does not find the objects of existing lakebases any more.
    #[test]
    fn keys_never_change() {
        let root = "11111111-1111-1111-1111-111111111111";
        let branch = format!("{root}/22222222-2222-2222-2222-222222222222");
        let (shard, generation) = (ShardId(0xABC), ShardGeneration(0x1F));
        assert_eq!(root, lakebase(LOG.cluster));
        assert_eq!(format!("{root}/cluster.json"), cluster(LOG.cluster));
        assert_eq!(format!("{branch}/wal/0000000a0b000000.lz4"), segment(LOG, Lsn(0xA_0B00_0000)));
        assert_eq!(format!("{branch}/wal/0000000a0b000000"), plain_segment(LOG, Lsn(0xA_0B00_0000)));
        assert_eq!(format!("{branch}/shard-maps/000000000000001f"), shard_map(LOG, 0x1F));
        assert_eq!(format!("{root}/branch-lists/000000000000001f"), branch_list(LOG.cluster, 0x1F));
        assert_eq!(format!("{branch}/scratch/{:0>32}/000000000000001f", "abc"), scratch_object(LOG, 0xABC, 0x1F));
        let of_shard = |rest: &str| format!("{branch}/shards/00000abc/{rest}");
        assert_eq!(of_shard("claims/000000000000001f"), claim(LOG, shard, generation));
        let version = ManifestVersion { generation, sequence: 2 };
        assert_eq!(of_shard("manifests/000000000000001f-0000000000000002"), manifest(LOG, shard, version));
        assert_eq!(of_shard("files/000000000000001f-0000000000000002"), files(LOG, shard, version));
        let id = LayerId { branch: LOG.branch, shard, generation, number: 3 };
        assert_eq!(of_shard("layers/000000000000001f-0000000000000003"), layer(LOG.cluster, id));
    }

    #[test]
    fn only_our_own_names_are_parsed() {
        assert_eq!(Some((0x1F, 2)), pair("000000000000001f-0000000000000002"));
        for text in ["", "-", "1f-2", "000000000000001F-0000000000000002", "+00000000000001f-0000000000000002"] {
            assert_eq!(None, pair(text), "{text}");
        }
        assert_eq!(Some(ShardId(0xABC)), shard("00000abc"));
        for text in ["", "abc", "00000ABC", "+0000abc", "100000abc"] {
            assert_eq!(None, shard(text), "{text}");
        }
        assert_eq!("c", name("a/b/c"));
    }
}

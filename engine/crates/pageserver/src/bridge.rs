//! The first own layer of a branch's shard, the *bridge*: it covers the positions between the branch point and the start of the
//! branch's log, and has the values in which a new log differs from its parent's. Does no I/O. Read next: `branches.rs`.

use std::collections::BTreeMap;

use layers::{
    Key, LayerDescription, LayerId, LayerIdentity, LayerWriter, LsnRange, Manifest, Metadata, PutError,
    ShardGeneration, ValueKind,
};
use metadata::Counters;
use pgformat::{CheckPoint, ControlFile};
use pgtypes::{BranchId, Lsn, PgTimeline, SystemId};
use shard::{Advisory, FILES_OUTSIDE_WAL};
use shardstore::{Branch, Span};

/// Every branch begins on the first timeline, which alone needs no history file. Its system identifier tells it from its parent.
pub const TIMELINE: PgTimeline = PgTimeline(1);

/// The template of `pg_control`.
pub const CONTROL_FILE: &str = FILES_OUTSIDE_WAL[0];

/// Values of metadata by their keys; an empty one stands for a removed file.
pub type Values = BTreeMap<Key, Vec<u8>>;

/// The system identifier of a branch: FNV-1a of its id, made a positive `bigint` that is not 0.
pub fn system_id_of(branch: BranchId) -> SystemId {
    let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01B3);
    SystemId(branch.0.iter().fold(0xCBF2_9CE4_8422_2325, mix) >> 2 | 1 << 62)
}

/// The values that the log of `branch` begins with. `counters` and the value `control` are the parent's at the branch point.
///
/// # Errors
/// For people: the template of `pg_control` is damaged.
pub fn first_values(branch: &Branch, counters: &Counters, control: &[u8]) -> Result<Values, String> {
    let damaged = |error: &dyn std::fmt::Display| format!("{CONTROL_FILE}: {error}");
    let file = Advisory::from_bytes(control).map_err(|error| damaged(&error))?;
    let template = ControlFile::parse(&file.contents).map_err(|error| damaged(&error))?;
    let contents = ControlFile { system_id: branch.system_id, ..template }.to_bytes().to_vec();
    let file = Advisory { contents, ..file };
    // The parent's last checkpoint is not in this log. One before all history makes replicas wait for the first writer's, as after
    // an import.
    let nowhere = Lsn(wal::PAGE_BYTES / 2);
    let timeline = branch.timeline;
    let checkpoint = CheckPoint { redo: nowhere, timeline, previous_timeline: timeline, ..counters.checkpoint };
    let counters = Counters { checkpoint, checkpoint_lsn: nowhere, settings: counters.settings };
    let control = file.to_bytes().map_err(|error| damaged(&error))?;
    Ok(Values::from([(Key::metadata(Metadata::Checkpoint), counters.to_bytes()), (file.key(), control)]))
}

/// The bridge of one shard of `branch`, with those of `values` that belong to it: its description and its file. `parent` is any
/// manifest of the lakebase.
///
/// # Errors
/// A value is too long.
pub fn write(
    branch: &Branch,
    span: Span,
    parent: &Manifest,
    values: &Values,
) -> Result<(LayerDescription, Vec<u8>), PutError> {
    let keys = span.range.keys();
    let values = values.range(keys.begin..keys.end);
    // Another attempt to make the branch may have other files outside WAL, and must not use this name for other bytes.
    let checksum = values.clone().fold(0, |sum, (key, value)| wal::crc32c(wal::crc32c(sum, &key.to_bytes()), value));
    let number = u64::from(checksum) + 1;
    let id = LayerId { branch: branch.id, shard: span.shard, generation: ShardGeneration(0), number };
    let identity = LayerIdentity { cluster: parent.log.cluster, id, stripe_blocks: parent.stripe_blocks };
    let mut writer =
        LayerWriter::delta(identity, 0, keys.begin, LsnRange { after: branch.lsn, through: branch.start_lsn });
    for (key, value) in values {
        writer.push(
            *key,
            branch.start_lsn,
            if value.is_empty() { ValueKind::Absent } else { ValueKind::Image },
            value,
        )?;
    }
    let finished = writer.finish(keys.end)?;
    Ok((finished.file.description, finished.output))
}

//! The first own layer of a branch's shard, the *bridge*: it covers the positions between the branch point and the start of the
//! branch's log, and has the values in which a new log differs from its parent's. Does no I/O. Read next: `branches.rs`.

use std::collections::BTreeMap;

use layers::{
    Key, LayerDescription, LayerId, LayerIdentity, LayerWriter, LsnRange, Manifest, Metadata, PutError,
    ShardGeneration, ValueKind,
};
use metadata::Counters;
use pgformat::ControlFile;
use shard::{Advisory, FILES_OUTSIDE_WAL};
use shardstore::{Branch, Span};

/// The template of `pg_control`.
pub const CONTROL_FILE: &str = FILES_OUTSIDE_WAL[0];

/// Values of metadata by their keys; an empty one stands for a removed file.
pub type Values = BTreeMap<Key, Vec<u8>>;

/// Decodes the value of [`CONTROL_FILE`].
///
/// # Errors
/// For people: it is damaged.
pub fn template(value: &[u8]) -> Result<ControlFile, String> {
    let damaged = |error: &dyn std::fmt::Display| format!("{CONTROL_FILE}: {error}");
    let file = Advisory::from_bytes(value).map_err(|error| damaged(&error))?;
    ControlFile::parse(&file.contents).map_err(|error| damaged(&error))
}

/// The values that the log of `branch` begins with. `counters` and `template` are the parent's at the branch point.
pub fn first_values(branch: &Branch, counters: &Counters, template: ControlFile) -> Values {
    let contents = ControlFile { system_id: branch.system_id, ..template }.to_bytes().to_vec();
    let file = Advisory { name: CONTROL_FILE.to_owned(), contents };
    let control = file.to_bytes().expect("pg_control is far below the limit of such files");
    let counters = counters.of_new_log(branch.timeline).to_bytes();
    Values::from([(Key::metadata(Metadata::Checkpoint), counters), (file.key(), control)])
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

//! The import for a major upgrade: what `pg_upgrade --link` has made of exported catalogs, as the bridge layers of a branch.
//!
//! A file with the inode of the exported file of its name is *inherited*, and gets no value. Every other file becomes images. Every
//! length and value of metadata that the new PGDATA lacks becomes `Absent`. Knows nothing about how branches are listed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt,
    path::Path,
};

use layers::{
    HashRange, Key, KeyKind, LayerDescription, LayerIdentity, LayerWriter, LsnRange, Metadata, Striping, ValueKind,
};
use pgtypes::Lsn;
use shard::{ListRecords, StripeSize};

use super::{
    ImportError, LayerFileError,
    metadata_values::small_values,
    relation_reader::{RelationReader, RelationSource},
    stripe::stripes_of,
};
use crate::{
    export::ExportedCatalogs,
    page::{PageError, PageRules},
    pgdata::{PgData, PgDataError},
    relations::{BLOCK_BYTES, ForkFiles, RELATION_SEGMENT_BLOCKS, relation_forks},
    slru_files::{digest_of, for_each_slru_file},
};

/// The differences between the exported state and the new PGDATA. Pages stay in their files until a layer is written.
pub struct Changes<'a> {
    new: &'a PgData,
    values: BTreeMap<Key, Change>,
}

enum Change {
    Absent,
    Value(Vec<u8>),
    Record(Vec<u8>),
    Block(ForkFiles, u32),
}

impl<'a> Changes<'a> {
    /// Compares the two. Files outside WAL count as changed like any other value, so `new` must have those that are to stay.
    ///
    /// # Errors
    /// A file cannot be read, or was linked under another name.
    pub fn between(old: &ExportedCatalogs, new: &'a PgData, striping: Striping) -> Result<Changes<'a>, ImportError> {
        let is_replaced = |key: &Key| !matches!(key.kind(), Ok(KeyKind::Metadata(Metadata::Notes { .. })));
        let old_keys = old.metadata.iter().map(|(key, _)| *key).filter(is_replaced);
        let mut values: BTreeMap<Key, Change> = old_keys.map(|key| (key, Change::Absent)).collect();
        values.extend(small_values(new, None)?.into_iter().map(|(key, value)| (key, Change::Value(value))));
        // The status of all earlier transactions is copied unchanged, and may be large.
        let mut gone_pages = old.slru_pages.clone();
        for_each_slru_file(&new.directory, |slru, first, pages| {
            let is_same = old.slru_digests.get(&(slru, first)) == Some(&digest_of(pages));
            for (page, number) in pages.iter().zip(first..) {
                gone_pages.remove(slru, number..number + 1);
                if !is_same || !old.slru_pages.contains(slru, number) {
                    values.insert(Key::slru(slru, number), Change::Value(page.to_vec()));
                }
            }
            Ok::<(), ImportError>(())
        })?;
        values.extend(gone_pages.keys().map(|key| (key, Change::Absent)));

        let (mut inherited, mut written) = (BTreeSet::new(), Vec::new());
        for files in relation_forks(&new.directory)? {
            if is_inherited(&files, &old.directory, &new.directory)? {
                inherited.insert(files);
            } else {
                written.push(files);
            }
        }
        // The exported catalogs come without free-space maps. A relation that keeps its pages keeps its map.
        let kept: BTreeSet<_> = inherited.iter().map(|files| files.relation).collect();
        for value in &old.metadata {
            let is_kept = backup::MapPart::of_value(value).is_some_and(|part| kept.contains(&part.relation));
            if is_kept && matches!(values.get(&value.0), Some(Change::Absent)) {
                values.remove(&value.0);
            }
        }
        let gone: Vec<ForkFiles> = old.forks.iter().filter(|files| !inherited.contains(files)).copied().collect();
        if let Some(files) = inherited.difference(&old.forks.iter().copied().collect()).next() {
            let (path, what) = (new.directory.join(files.path(0)), "its length has changed".to_owned());
            return Err(PgDataError::Unexpected { path, what }.into());
        }
        let length_key = |files: ForkFiles, stripe| striping.stripe_size(files.relation, files.fork, stripe);
        for stripe in stripes_of(&gone, striping, HashRange::ALL) {
            values.insert(length_key(stripe.files, stripe.number), Change::Absent);
        }
        // The new floor hides the pages of the old file of this name.
        let floor = Lsn(new.log_start().0 - 1);
        for stripe in stripes_of(&written, striping, HashRange::ALL) {
            let (files, length) = (stripe.files, StripeSize { length: stripe.blocks, floor });
            values.insert(length_key(files, stripe.number), Change::Value(length.to_bytes()));
            for block in stripe.first..stripe.first + stripe.blocks {
                values.insert(striping.block(files.relation, files.fork, block), Change::Block(files, block));
            }
        }
        Ok(Changes { new, values })
    }

    /// Replaces or adds a value of metadata.
    pub fn set(&mut self, key: Key, value: Vec<u8>) {
        self.values.insert(key, Change::Value(value));
    }

    /// Adds the changed lengths to the lists of lengths. Call it if a shard of the parent has such lists.
    pub fn continue_length_lists(&mut self) {
        let mut records = ListRecords::default();
        for (key, change) in &self.values {
            match change {
                Change::Absent => records.note(*key, &[]),
                Change::Value(value) => records.note(*key, value),
                Change::Record(_) | Change::Block(..) => {}
            }
        }
        self.values.extend(records.take(HashRange::ALL).map(|(key, record)| (key, Change::Record(record))));
    }

    /// The bytes of all pages that the layers will have, before compression.
    pub fn page_bytes(&self) -> u64 {
        self.values.values().filter(|change| matches!(change, Change::Block(..))).count() as u64 * BLOCK_BYTES as u64
    }

    /// The bridge of one shard, from `after` to the start of the new log: its description and its file.
    ///
    /// # Errors
    /// A page cannot be read, or is damaged.
    pub fn bridge(
        &self,
        identity: LayerIdentity,
        range: HashRange,
        after: Lsn,
    ) -> Result<(LayerDescription, Vec<u8>), ImportError> {
        let (keys, through) = (range.keys(), self.new.log_start());
        let rules = PageRules { has_checksums: self.new.has_checksums(), end_bound: self.new.end_bound() };
        let mut writer = LayerWriter::delta(identity, 0, keys.begin, LsnRange { after, through });
        let (mut reader, mut page) = (RelationReader::new(&self.new.directory), [0; BLOCK_BYTES]);
        for (key, change) in self.values.range(keys.begin..keys.end) {
            let (kind, value) = match change {
                Change::Absent => (ValueKind::Absent, &[][..]),
                Change::Value(value) => (ValueKind::Image, &value[..]),
                Change::Record(record) => (ValueKind::Record, &record[..]),
                Change::Block(files, block) => {
                    reader.read(files, *block, &mut page)?;
                    let fault =
                        |fault| PageError { path: self.new.directory.join(files.path(*block)), block: *block, fault };
                    // A block without a value above its floor reads as zeros.
                    if !rules.check(&page, *block).map_err(fault)? {
                        continue;
                    }
                    (ValueKind::Image, &page[..])
                }
            };
            writer.push(*key, through, kind, value).map_err(LayerFileError::from)?;
        }
        let finished = writer.finish(keys.end).map_err(LayerFileError::from)?;
        Ok((finished.file.description, finished.output))
    }
}

/// Whether all files of a fork are links to the old ones of their names; false if none is a link.
fn is_inherited(files: &ForkFiles, old: &Path, new: &Path) -> Result<bool, PgDataError> {
    let mut linked = BTreeSet::new();
    for name in (0..files.blocks.max(1)).step_by(RELATION_SEGMENT_BLOCKS as usize).map(|block| files.path(block)) {
        let path = new.join(&name);
        let file = fs::metadata(&path).map_err(PgDataError::io(&path))?;
        let is_same = match fs::metadata(old.join(&name)) {
            Ok(other) => other.ino() == file.ino(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(PgDataError::io(&old.join(&name))(error)),
        };
        linked.insert(is_same);
        if linked.len() > 1 || !is_same && file.nlink() > 1 {
            let what = "pg_upgrade has not kept the name of a file of this relation".to_owned();
            return Err(PgDataError::Unexpected { path, what });
        }
    }
    Ok(linked.contains(&true))
}

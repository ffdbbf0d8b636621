//! Images that a merge puts between the records of a key. Each one is made from the previous one.
//!
//! Reading every image from the layers would apply all records of the key each time. A page that is changed all the time has a
//! hundred thousand in one layer. Read next: `compaction.rs`.

use layers::{Entry, Key, MergeTask, ValueKind};
use pgtypes::Lsn;
use shard::Poisoned;

use crate::{
    compaction::{CompactionError, note_poisoned},
    layer_files::LayerFault,
    layer_reader::{Image, LayerReader},
};

/// Replaces some records of a merge by images. Gets the entries in the order of the merge.
pub struct ImagesBetween<'a> {
    source: &'a LayerReader,
    task: &'a MergeTask,
    key: Option<Key>,
    /// The positions at which `key` gets an image; the next one is last.
    due: Vec<Lsn>,
    /// The values from which the next image is made: those of `key` since the last one that starts the page, oldest first. Empty
    /// if no such value was seen, or if no image is due. [`MergeTask::images_due`] bounds their number.
    chain: Vec<Entry>,
    /// Whether the last image failed. No further one is tried before a value that starts the page: each attempt would apply all
    /// values since the last one.
    is_in_vain: bool,
    /// The first poisoned pages that were found.
    pub poisoned: Vec<Poisoned>,
}

impl<'a> ImagesBetween<'a> {
    /// For the merge `task`, whose layers `source` can read.
    pub fn new(source: &'a LayerReader, task: &'a MergeTask) -> ImagesBetween<'a> {
        let (due, chain, poisoned) = (Vec::new(), Vec::new(), Vec::new());
        ImagesBetween { source, task, key: None, due, chain, is_in_vain: false, poisoned }
    }

    /// Returns the next entry of the merge: unchanged, or with the image of its page as of its position. A page that needs a lost
    /// layer gets no images. Its values stay as they are, and are right again when the layer is restored.
    ///
    /// # Errors
    /// Object storage does not answer.
    pub fn pass(&mut self, mut entry: Entry) -> Result<Entry, CompactionError> {
        if self.key != Some(entry.key) {
            self.key = Some(entry.key);
            let due = self.source.plan(|map, indexes| self.task.images_due(map, entry.key, indexes));
            self.due = unless_lost(due)?.unwrap_or_default();
            self.due.reverse();
            self.chain.clear();
            self.is_in_vain = false;
        }
        let Some(next) = self.due.last().copied() else { return Ok(entry) };
        if entry.kind.starts_page() {
            self.chain.clear();
            self.is_in_vain = false;
        }
        if entry.kind.starts_page() || !self.chain.is_empty() {
            self.chain.push(entry.clone());
        }
        if entry.lsn != next {
            return Ok(entry);
        }
        self.due.pop();
        if self.is_in_vain {
            return Ok(entry);
        }
        let image = unless_lost(self.source.image_of(entry.key, entry.lsn, &self.chain))?;
        self.chain.clear();
        let Some(image) = image else {
            self.is_in_vain = true;
            return Ok(entry);
        };
        note_poisoned(&mut self.poisoned, entry.key, &image);
        self.is_in_vain = matches!(image, Image::Poisoned(_));
        // A poisoned page keeps its records. Its chain is too long then, and reads of it fail.
        if let Some(image) = image.sound() {
            (entry.kind, entry.value) = (ValueKind::Image, image);
            self.chain.push(entry.clone());
        }
        Ok(entry)
    }
}

/// Replaces the error for a lost layer by `None`.
fn unless_lost<T>(result: Result<T, CompactionError>) -> Result<Option<T>, CompactionError> {
    match result {
        Err(CompactionError::Layer(LayerFault::Lost { .. })) => Ok(None),
        result => result.map(Some),
    }
}

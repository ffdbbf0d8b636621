//! Makes frozen layers durable: each is written to a local file, uploaded, and added to the manifest, in this order.
//!
//! Safekeepers keep the WAL behind the durable position, from which all layers that the manifest lacks can be made again. Read next:
//! `storage.rs`.

use std::{
    cell::RefCell, collections::VecDeque, fs, io, os::unix::fs::OpenOptionsExt, path::PathBuf, rc::Rc, sync::Arc,
    time::Duration,
};

use layers::{FinishedLayer, Index, Key, LayerDescription, LayerId, LayerIdentity, LayerWriter, PutError};
use member_files::sync_directory;
use pgtypes::{FrameSummary, Lsn};
use remote_storage::write_in_pieces;
use shardstore::Change;

use crate::{
    data_dir::LayerDirectory,
    fault_point,
    layer_files::{NoRoom, Purpose},
    owner::Owner,
    start_error::StartError,
    state::Frozen,
};

/// Pause before a write to the disk is repeated. It doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// How often a frozen layer asks for room while other files have it.
const ROOM_PAUSE: Duration = Duration::from_millis(50);

/// A frozen layer's file is no larger than the layer in memory, apart from its header and trailer.
const ENDS_BYTES: u64 = 1024;

/// How often the age of the open layer is checked.
const AGE_INTERVAL: Duration = Duration::from_millis(500);

/// Bytes of a layer file that are collected for one write.
const WRITE_BYTES: usize = 1 << 20;

/// Layer files that wait for their upload, oldest first.
#[derive(Default)]
pub struct Uploads {
    waiting: RefCell<VecDeque<Waiting>>,
}

impl Uploads {
    pub fn count(&self) -> usize {
        self.waiting.borrow().len()
    }

    pub fn bytes(&self) -> u64 {
        self.waiting.borrow().iter().map(|waiting| waiting.layer.file_bytes).sum()
    }
}

/// A layer file that is not uploaded yet.
#[derive(Clone, Copy, Debug)]
struct Waiting {
    layer: LayerDescription,
    /// Summary of the log at the layer's end.
    summary: FrameSummary,
}

/// A layer file cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    /// A value does not fit into the layer: a bug of this program.
    #[error("layer cannot be written: {0}")]
    Put(#[from] PutError),
}

impl WriteError {
    pub fn is_disk_full(&self) -> bool {
        matches!(self, WriteError::Io { source, .. }
            if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }
}

/// Writes the bytes that a `LayerWriter` or `SplitWriter` returns into layer files. Its calls block: use it on threads beside the
/// core.
pub struct LayerFileWriter {
    directory: LayerDirectory,
    file: Option<(PathBuf, fs::File)>,
    /// The next bytes of the file, and their offset.
    buffer: Vec<u8>,
    offset: u64,
}

impl LayerFileWriter {
    /// A writer for files in `directory`.
    pub fn new(directory: &LayerDirectory) -> LayerFileWriter {
        LayerFileWriter { directory: directory.to_owned(), file: None, buffer: Vec::new(), offset: 0 }
    }

    /// Writes the next bytes of a layer's file, and creates the file before the first ones.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn write(&mut self, layer: LayerId, bytes: &[u8]) -> Result<(), WriteError> {
        if self.file.is_none() {
            let path = self.directory.unfinished(layer);
            let file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
            let file = file.map_err(|source| WriteError::Io { path: path.clone(), source })?;
            (self.file, self.offset) = (Some((path, file)), 0);
        }
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= WRITE_BYTES { self.spill() } else { Ok(()) }
    }

    fn spill(&mut self) -> Result<(), WriteError> {
        if let Some((path, file)) = &self.file {
            write_in_pieces(file, &self.buffer, self.offset)
                .map_err(|source| WriteError::Io { path: path.clone(), source })?;
        }
        self.offset += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Writes the last bytes, syncs the file, and gives it its final name.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn finish(&mut self, layer: &FinishedLayer) -> Result<(), WriteError> {
        let id = layer.file.description.id;
        self.write(id, &layer.output)?;
        self.spill()?;
        let Some((unfinished, file)) = self.file.take() else { return Ok(()) };
        let path = self.directory.file(id);
        let done = file
            .sync_data()
            .and_then(|()| fs::rename(&unfinished, &path))
            .and_then(|()| sync_directory(&self.directory.path));
        done.map_err(|source| {
            // The next attempt uses another name. If this file stayed, a full disk would never have room again.
            let _ = fs::remove_file(&unfinished).or_else(|_| fs::remove_file(&path));
            WriteError::Io { path, source }
        })
    }
}

impl Drop for LayerFileWriter {
    fn drop(&mut self) {
        if let Some((path, _)) = self.file.take() {
            // If this fails the next start removes the file.
            let _ = fs::remove_file(path);
        }
    }
}

/// Writes the delta layer of a frozen layer. Blocks.
fn write_frozen(
    directory: &LayerDirectory,
    frozen: &Frozen,
    identity: LayerIdentity,
    end: Key,
) -> Result<(LayerDescription, Index), WriteError> {
    let layer = &frozen.layer;
    let Some((mut writer, _)): Option<(LayerWriter, _)> = layer.freeze(identity) else {
        return Err(WriteError::Put(PutError::OutOfRange));
    };
    let mut file = LayerFileWriter::new(directory);
    for (key, value) in layer.values() {
        writer.push(key, value.lsn, value.kind, value.value)?;
        let bytes = writer.take_output();
        if !bytes.is_empty() {
            file.write(identity.id, &bytes)?;
        }
    }
    let finished = writer.finish(end)?;
    file.finish(&finished)?;
    Ok((finished.file.description, finished.index))
}

/// Freezes the open layer when it is due, until the process stops.
pub async fn watch_age(owner: Rc<Owner>) {
    while owner.tasks.pause(AGE_INTERVAL).await {
        owner.intake.freeze_if_due();
        owner.load.borrow_mut().sample(driver::now());
        owner.show();
    }
}

/// Writes frozen layers to the local disk until the process stops.
pub async fn write(owner: Rc<Owner>) {
    const TROUBLE: &str = "the local disk does not take a layer";
    let mut pause = PAUSE;
    loop {
        let frozen = owner.tasks.until_some(|| match owner.tasks.is_stopping() {
            true => Some(None),
            false => owner.state.borrow().frozen().front().cloned().map(Some),
        });
        let Some(frozen): Option<Arc<Frozen>> = frozen.await else { return };
        // An export with a lost layer uploads nothing, so no room would ever come back.
        let is_stuck = owner.storage.holds_uploads() && owner.process.config.safekeepers.is_empty();
        let purpose = if is_stuck { Purpose::CopiedPages } else { Purpose::Flush };
        let room = match owner.files.reserve(frozen.layer.bytes() + ENDS_BYTES, purpose) {
            Ok(room) => room,
            Err(error) => {
                // Uploads and fetches give their room back. If that takes long, ingest reports that it waits.
                if !matches!(error, NoRoom::Limit { .. }) {
                    owner.troubles.report(TROUBLE, &error);
                }
                owner.tasks.pause(ROOM_PAUSE).await;
                continue;
            }
        };
        let identity = owner.storage.take_identities(1);
        let (directory, end, of_thread) = (owner.files.directory().to_owned(), owner.keys().end, frozen.clone());
        let written = driver::unblock(move || write_frozen(&directory, &of_thread, identity, end)).await;
        drop(room);
        match written {
            Ok((layer, index)) => {
                fault_point::pass("frozen layer written");
                owner.files.add_written(&layer, "frozen");
                owner.uploads.waiting.borrow_mut().push_back(Waiting { layer, summary: frozen.summary });
                let result = owner.state.borrow_mut().frozen_is_written(layer, Arc::new(index));
                if let Err(error) = result {
                    return owner.tasks.fail(StartError::Internal(format!("a new layer does not fit: {error}")));
                }
                owner.troubles.solved(TROUBLE);
                owner.tasks.wake();
                pause = PAUSE;
            }
            Err(WriteError::Put(error)) => {
                return owner.tasks.fail(StartError::Internal(format!("a frozen layer cannot be written: {error}")));
            }
            Err(error) => {
                owner.troubles.report(TROUBLE, &error);
                // On a full disk, removes local copies of uploaded layers to make room.
                if !error.is_disk_full() || owner.files.evict(frozen.layer.bytes()) == 0 {
                    owner.tasks.pause(pause).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                }
            }
        }
    }
}

/// Uploads layers that were written to the local disk, and adds them to the manifest, until the process stops.
pub async fn upload(owner: Rc<Owner>) {
    if owner.storage.holds_uploads() {
        let trouble = "lengths of relations, or the last checkpoint, are in a layer that is lost: put its object back, and restart the server";
        return owner.troubles.report("nothing is made durable", &trouble);
    }
    loop {
        let waiting = owner.tasks.until_some(|| match owner.tasks.is_stopping() {
            true => Some(None),
            false => owner.uploads.waiting.borrow().front().copied().map(Some),
        });
        let Some(Waiting { layer, summary }) = waiting.await else { return };
        let copies = owner.state.borrow().copies().within(layer.lsns);
        let row = match copies.is_empty() {
            true => owner.storage.upload_layer(layer).await.then(|| vec![layer]),
            false => owner.write_copies(&layer, &copies).await,
        };
        let Some(row) = row else { return };
        fault_point::pass("frozen layer uploaded");
        if !owner.storage.commit(Change::Flushed { layers: row.clone(), through: summary }).await {
            return;
        }
        fault_point::pass("frozen layer in the manifest");
        match copies.is_empty() {
            true => owner.files.set_uploaded(layer.id),
            false => owner.end_copies(&layer, row),
        }
        owner.uploads.waiting.borrow_mut().pop_front();
        owner.files.trim();
        owner.show();
        owner.tasks.wake();
    }
}

impl Owner {
    /// Makes everything durable that is ingested now. Returns the durable position then; `None` if the process stops before.
    pub async fn flush(&self) -> Option<Lsn> {
        let wanted = self.positions.ingested();
        // Waits for the end of the current batch, since a layer cannot be frozen within one.
        self.tasks.until(|| self.positions.is_between_batches()).await;
        self.intake.freeze();
        self.tasks.until(|| self.storage.durable() >= wanted).await.then(|| self.storage.durable())
    }
}

#[cfg(test)]
mod tests {
    use layers::{LsnRange, ShardGeneration, ShardId};
    use pgtypes::{BranchId, ClusterId, LogId, Lsn};

    use super::*;

    /// Some file systems report only when a file is finished that they are full. The file of each attempt then stayed until the
    /// next start.
    #[test]
    fn failed_layer_file_is_removed() {
        let directory = std::env::temp_dir().join(format!("pageserver-unfinished-{}", std::process::id()));
        let log = LogId { cluster: ClusterId([1; 16]), branch: BranchId([2; 16]) };
        let id = LayerId { branch: log.branch, shard: ShardId(1), generation: ShardGeneration(1), number: 1 };
        let lsns = LsnRange { after: Lsn(10), through: Lsn(20) };
        let writer =
            LayerWriter::delta(LayerIdentity { cluster: log.cluster, id, stripe_blocks: 16 }, 0, Key::MIN, lsns);
        let layer = writer.finish(Key::MAX).unwrap();
        // A directory with the name of the file, so that the last step fails.
        let layers = LayerDirectory { path: directory.clone(), branch: log.branch };
        let in_the_way = layers.file(id);
        fs::create_dir_all(&in_the_way).unwrap();

        let result = LayerFileWriter::new(&layers).finish(&layer);

        assert!(matches!(result, Err(WriteError::Io { .. })));
        let left: Vec<PathBuf> = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert_eq!(vec![in_the_way], left);
        fs::remove_dir_all(&directory).unwrap();
    }
}

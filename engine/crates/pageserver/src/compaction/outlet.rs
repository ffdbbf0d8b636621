//! Takes the layers of a compaction to object storage while it is still writing further ones.
//!
//! So a compaction needs room for two or three layers on the local disk, however many it writes. Its thread asks the core for room
//! before it writes, and reports each finished layer. Knows nothing about what is in the layers.

use std::{collections::VecDeque, sync::mpsc::SyncSender};

use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures_util::StreamExt;
use layers::{FinishedLayer, LayerDescription, LayerOutput};

use super::CompactionError;
use crate::{
    data_dir::LayerDirectory,
    fault_point,
    flush::LayerFileWriter,
    layer_files::{Reservation, on_disk},
    owner::Owner,
};

/// Pause while other files have the room on the disk.
const ROOM_PAUSE: std::time::Duration = std::time::Duration::from_millis(50);

/// Layers of a row that are uploaded at once. A merge of level 0 makes a small layer for each tile, and each waits for a round trip.
/// They leave one of the store's four transfers to ingest and fetches.
const UPLOADS_MAX: usize = 3;
/// Most bytes of layers that are uploaded at once, unless it is a single one. Stores that take no parts get a file from memory.
const UPLOADS_BYTES_MAX: u64 = 32 << 20;

/// Further room is asked for in steps of this fraction of the first reservation.
const STEPS: u64 = 8;

/// A message from the thread to the core. Their queue is bounded by the room that the thread has got.
pub enum Request {
    /// The thread waits for room for so many more bytes. A refusal drops the sender.
    Room(u64, SyncSender<()>),
    Finished(LayerDescription),
}

/// Writes the layer files of a compaction, on its thread.
pub struct Outlet {
    files: LayerFileWriter,
    core: UnboundedSender<Request>,
    /// Reserved room that no finished layer has taken, and how much of it the current file has.
    room_bytes: u64,
    file_bytes: u64,
    step_bytes: u64,
}

impl Outlet {
    /// An outlet for which `reserved_bytes` are reserved already, and its requests for [`Owner::upload_row`].
    pub fn new(directory: &LayerDirectory, reserved_bytes: u64) -> (Outlet, UnboundedReceiver<Request>) {
        let (core, requests) = unbounded();
        let (room_bytes, step_bytes) = (on_disk(reserved_bytes), reserved_bytes / STEPS);
        (Outlet { files: LayerFileWriter::new(directory), core, room_bytes, file_bytes: 0, step_bytes }, requests)
    }

    /// Writes an output of a [`layers::SplitWriter`]; returns the layer when it is finished. Blocks until there is room.
    ///
    /// # Errors
    /// Those of the disk, or the core has given the compaction up.
    pub fn take(&mut self, output: LayerOutput) -> Result<Option<FinishedLayer>, CompactionError> {
        match output {
            LayerOutput::Bytes(layer, bytes) => {
                self.extend_file(bytes.len())?;
                self.files.write(layer, &bytes)?;
                Ok(None)
            }
            LayerOutput::Finished(layer) => {
                self.extend_file(layer.output.len())?;
                self.files.finish(&layer)?;
                self.room_bytes -= on_disk(std::mem::take(&mut self.file_bytes));
                self.send(Request::Finished(layer.file.description))?;
                Ok(Some(*layer))
            }
            // An extended layer already has its file.
            LayerOutput::Longer(_) => Ok(None),
        }
    }

    fn extend_file(&mut self, bytes: usize) -> Result<(), CompactionError> {
        self.file_bytes += bytes as u64;
        if self.file_bytes > self.room_bytes {
            let more = on_disk((self.file_bytes - self.room_bytes).max(self.step_bytes));
            let (grant, granted) = std::sync::mpsc::sync_channel(1);
            self.send(Request::Room(more, grant))?;
            granted.recv().map_err(|_| CompactionError::Interrupted)?;
            self.room_bytes += more;
        }
        Ok(())
    }

    fn send(&self, request: Request) -> Result<(), CompactionError> {
        self.core.unbounded_send(request).map_err(|_| CompactionError::Interrupted)
    }
}

impl Owner {
    /// Serves an [`Outlet`] until it is dropped, and waits for the uploads of its layers. Adds each layer to the files and to `row`.
    /// `kind` names the compaction in the metrics.
    ///
    /// # Errors
    /// There is no room although all layers so far are uploaded; or the process stops.
    pub(super) async fn upload_row(
        &self,
        mut requests: UnboundedReceiver<Request>,
        room: &mut Reservation<'_>,
        row: &mut Vec<LayerDescription>,
        kind: &'static str,
    ) -> Result<(), CompactionError> {
        let mut uploads: VecDeque<LayerDescription> = VecDeque::new();
        while let Some(request) = requests.next().await {
            match request {
                Request::Room(bytes, grant) => {
                    // Waits for its own uploads, and for files under way. The uploads of ingest may wait for a copied database,
                    // which waits for compaction.
                    while let Err(error) = room.grow(bytes) {
                        if let Some(oldest) = uploads.pop_front() {
                            self.until_uploaded(oldest).await?;
                        } else if !room.has_others() || !self.tasks.pause(ROOM_PAUSE).await {
                            return Err(error.into());
                        }
                    }
                    grant.send(()).map_err(|_| CompactionError::Interrupted)?;
                }
                Request::Finished(layer) => {
                    room.hand_over(layer.file_bytes);
                    self.files.add_written(&layer, kind);
                    row.push(layer);
                    while !may_begin(&layer, &uploads)
                        && let Some(oldest) = uploads.pop_front()
                    {
                        self.until_uploaded(oldest).await?;
                    }
                    self.storage.tell(|machine| machine.handle_layer_written(layer));
                    uploads.push_back(layer);
                }
            }
        }
        for layer in uploads {
            self.until_uploaded(layer).await?;
        }
        Ok(())
    }

    async fn until_uploaded(&self, layer: LayerDescription) -> Result<(), CompactionError> {
        if !self.tasks.until(|| self.storage.machine().is_uploaded(layer.id)).await {
            return Err(CompactionError::Interrupted);
        }
        self.files.set_uploaded(layer.id);
        fault_point::pass("compacted layer uploaded");
        Ok(())
    }
}

/// Whether the upload of `layer` may begin beside `uploads`.
fn may_begin(layer: &LayerDescription, uploads: &VecDeque<LayerDescription>) -> bool {
    let bytes: u64 = uploads.iter().chain([layer]).map(|layer| layer.file_bytes).sum();
    uploads.len() < UPLOADS_MAX && bytes <= UPLOADS_BYTES_MAX
}

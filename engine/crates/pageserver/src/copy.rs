//! Writes the pages of databases that were copied as files.
//!
//! A copy is a single record. All copied pages have this record's position, and belong into the layer that has the record. Ingest
//! does not make them: it goes on at once, and a read of the new database starts from the source's page (`read.rs`). Before the
//! layer is uploaded it is rewritten as a row of layers that include the copied pages. This is done in pieces, and each piece is
//! uploaded before the next one is written, so neither memory nor the local disk has to hold a whole database. The manifest names
//! the row once it is complete. If the owner changes before that, the next one ingests the record again. Read next: `flush.rs`.

use std::{rc::Rc, time::Duration};

use layers::{Edit, KeyRange, LayerDescription, LayerIdentity, LayerWriter};
use redo::PAGE_BYTES;
use shard::PendingCopies;

use crate::{
    compaction::CompactionError,
    fault_point,
    flush::LayerFileWriter,
    layer_files::{LayerFault, Purpose},
    layer_reader::LayerReader,
    owner::Owner,
    start_error::StartError,
};

/// Pause before a piece is tried again. It doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Bytes of a page that does not compress in a layer file, with its frame and its entry in the index.
const PAGE_FILE_BYTES_MAX: u64 = PAGE_BYTES as u64 + 128;

impl Owner {
    /// Rewrites `layer`, which is not uploaded yet, as a row of layers that include the pages of `copies`, and uploads the row.
    /// Repeats failed steps; `None` if the process stops before the end.
    pub async fn write_copies(
        self: &Rc<Self>,
        layer: &LayerDescription,
        copies: &PendingCopies,
    ) -> Option<Vec<LayerDescription>> {
        const TROUBLE: &str = "pages of a copied database cannot be written";
        let blocks_max = (self.process.config.ingest.layer_bytes_target / PAGE_BYTES as u64) as usize;
        let begun = driver::now();
        let blocks = copies.block_count();
        tracing::info!(blocks, through = %layer.lsns.through, "writing pages of copied databases");
        let mut row = Vec::new();
        let mut rest = layer.keys;
        let mut pause = PAUSE;
        while !rest.is_empty() {
            let piece = copies.piece(rest, blocks_max);
            match self.write_piece(layer, copies, piece).await {
                Ok(written) => {
                    fault_point::pass("copied pages written");
                    if !self.storage.upload_layer(written).await {
                        return None;
                    }
                    fault_point::pass("copied pages uploaded");
                    self.files.set_uploaded(written.id);
                    self.files.trim();
                    self.troubles.solved(TROUBLE);
                    row.push(written);
                    (rest.begin, pause) = (piece.end, PAUSE);
                }
                Err(CompactionError::Layer(LayerFault::Lost { layer: lost, cause })) if lost == layer.id => {
                    let cause = format!("layer {lost} was damaged here before object storage had it: {cause}");
                    self.tasks.fail(StartError::Internal(format!("{cause}; WAL has what was in it")));
                }
                Err(error) => {
                    self.troubles.report(TROUBLE, &error);
                    self.tasks.pause(pause).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                }
            }
            if self.tasks.is_stopping() {
                return None;
            }
        }
        let seconds = driver::now().since(begun).as_secs_f64();
        tracing::info!(blocks, layers = row.len(), seconds, "pages of copied databases are written");
        Some(row)
    }

    async fn write_piece(
        self: &Rc<Self>,
        layer: &LayerDescription,
        copies: &PendingCopies,
        piece: KeyRange,
    ) -> Result<LayerDescription, CompactionError> {
        // Keeps compaction from removing layers that are read here.
        let _turn = self.compactions.take_turn(&self.tasks).await;
        let mut map = self.storage.machine().durable_map();
        map.apply(&Edit { remove: Vec::new(), add: vec![*layer] })
            .expect("it follows the layers of the manifest, as in the map of readers");
        let job = Job {
            reader: self.layer_reader(map).with_copies(copies.clone(), layer.id),
            identity: self.storage.take_identities(1),
            layer: *layer,
            copies: copies.clone(),
            piece,
        };
        let bytes = copies.block_count_of(piece) as u64 * PAGE_FILE_BYTES_MAX + layer.file_bytes;
        let _room = self.files.reserve(bytes, Purpose::CopiedPages)?;
        let written = driver::unblock(move || job.run()).await?;
        self.files.add_written(&written, "copy");
        Ok(written)
    }

    /// Replaces `layer` by the row that [`Owner::write_copies`] made, after the manifest names it.
    pub fn end_copies(&self, layer: &LayerDescription, row: Vec<LayerDescription>) {
        // Reads load the indexes of the row when they need them, since all together may exceed their memory.
        let edit = Edit { remove: vec![layer.piece()], add: row };
        match self.state.borrow_mut().end_copies(layer.lsns, &edit) {
            Ok(()) => self.files.remove(layer.id),
            Err(error) => {
                self.tasks.fail(StartError::Internal(format!("a row with copied pages does not fit: {error}")))
            }
        }
    }
}

/// Writes one piece of the row, on a thread beside the core.
struct Job {
    reader: LayerReader,
    identity: LayerIdentity,
    layer: LayerDescription,
    copies: PendingCopies,
    piece: KeyRange,
}

impl Job {
    fn run(self) -> Result<LayerDescription, CompactionError> {
        // A piece with all keys of the shard has level 0, like a frozen layer.
        let level = u8::from(self.piece != self.layer.keys);
        let mut writer = LayerWriter::delta(self.identity, level, self.piece.begin, self.layer.lsns);
        let mut file = LayerFileWriter::new(self.reader.directory());
        let entries = self.reader.entries(self.layer, self.piece);
        let value = |block: &shard::CopiedBlock| self.reader.copied(block);
        for entry in self.copies.merge(self.piece, entries, &value) {
            let entry = entry?;
            writer.push(entry.key, entry.lsn, entry.kind, &entry.value)?;
            let bytes = writer.take_output();
            if !bytes.is_empty() {
                file.write(self.identity.id, &bytes)?;
            }
        }
        let finished = writer.finish(self.piece.end)?;
        file.finish(&finished)?;
        Ok(finished.file.description)
    }
}

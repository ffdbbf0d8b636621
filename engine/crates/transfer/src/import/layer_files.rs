//! Writes the image layers of one shard to files in a scratch directory, one after the other.

use std::{
    fs::File,
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
};

use layers::{Key, LayerDescription, LayerId, LayerIdentity, LayerOutput, PutError, Split, SplitWriter, ValueKind};
use pgtypes::Lsn;

/// The usual [`Split::layer_bytes_target`] of an import. Larger layers would need more memory for their index, and a page server
/// downloads a layer as a whole.
pub const LAYER_BYTES_TARGET: u64 = 256 << 20;
/// Without a buffer, each page would be a system call.
const BUFFER_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct LayerOnDisk {
    pub(crate) description: LayerDescription,
    /// The receiver deletes this file.
    pub(crate) path: PathBuf,
}

/// Why a layer could not be written.
#[derive(Debug, thiserror::Error)]
pub enum LayerFileError {
    /// The scratch directory is full or missing.
    #[error("{}: {cause}", path.display())]
    Io { path: PathBuf, cause: io::Error },
    /// The keys were not in order: a bug of the import.
    #[error("layer: {0}")]
    Put(#[from] PutError),
}

pub(crate) struct LayerFiles<'a> {
    lsn: Lsn,
    writer: SplitWriter,
    file: FileWriter<'a>,
}

impl<'a> LayerFiles<'a> {
    pub(crate) fn new(directory: &'a Path, first: LayerIdentity, split: Split, lsn: Lsn) -> LayerFiles<'a> {
        LayerFiles { lsn, writer: SplitWriter::images(first, split, lsn), file: FileWriter { directory, open: None } }
    }

    /// Adds a value; keys must be in order. Returns the previous layer if this value has begun a new one.
    pub(crate) fn put(&mut self, key: Key, value: &[u8]) -> Result<Option<LayerOnDisk>, LayerFileError> {
        self.writer.push(key, self.lsn, ValueKind::Image, value)?;
        let mut finished = None;
        while let Some(output) = self.writer.poll_output() {
            // One value finishes at most one layer, since an import cuts layers only by size.
            finished = self.file.write(output)?.or(finished);
        }
        Ok(finished)
    }

    pub(crate) fn finish(self) -> Result<Vec<LayerOnDisk>, LayerFileError> {
        let LayerFiles { writer, mut file, .. } = self;
        let mut layers = Vec::new();
        for output in writer.finish()? {
            layers.extend(file.write(output)?);
        }
        Ok(layers)
    }
}

struct FileWriter<'a> {
    directory: &'a Path,
    open: Option<(PathBuf, BufWriter<File>)>,
}

impl FileWriter<'_> {
    fn write(&mut self, output: LayerOutput) -> Result<Option<LayerOnDisk>, LayerFileError> {
        let (id, bytes, description) = match output {
            LayerOutput::Bytes(id, bytes) => (id, bytes, None),
            LayerOutput::Finished(layer) => {
                let description = layer.file.description;
                (description.id, layer.output, Some(description))
            }
            // A new lakebase has no earlier layers that could be extended.
            LayerOutput::Longer(_) => return Ok(None),
        };
        let (path, mut file) = match self.open.take() {
            Some(open) => open,
            None => {
                let path = self.directory.join(file_name(id));
                let file = File::create_new(&path).map_err(io_error(&path))?;
                (path, BufWriter::with_capacity(BUFFER_BYTES, file))
            }
        };
        file.write_all(&bytes).map_err(io_error(&path))?;
        match description {
            Some(description) => {
                file.flush().map_err(io_error(&path))?;
                Ok(Some(LayerOnDisk { description, path }))
            }
            None => {
                self.open = Some((path, file));
                Ok(None)
            }
        }
    }
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> LayerFileError {
    move |cause| LayerFileError::Io { path: path.to_owned(), cause }
}

fn file_name(id: LayerId) -> String {
    format!("{:08x}-{:016x}", id.shard.0, id.number)
}

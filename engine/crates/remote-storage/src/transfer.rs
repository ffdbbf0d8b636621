//! Uploads local files to objects and downloads them, in parts if they are large.

use std::{
    fs::{self, File, OpenOptions},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::{MultipartId, multipart::PartId};

use crate::{
    backend::{read_file, unblock},
    error::{AttemptError, StorageError},
    metrics::Operation,
    retry::RetryPolicy,
    storage::{Context, PutNew},
    write_back::write_in_pieces,
};

/// Larger files are uploaded in parts if the service can refuse to join them where an object exists (S3). Everything else is read
/// into memory and sent in one request.
pub const PARTS_ABOVE_BYTES: u64 = 32 << 20;
/// Length of a part, except the last one.
const PART_BYTES: u64 = 16 << 20;
/// Length of a part of a download from a local directory. It gains nothing from larger ones, whose buffers the allocator would
/// keep in each thread of an idle page server.
const LOCAL_PART_BYTES: u64 = 1 << 20;
/// S3 allows 10,000 parts. Larger files get larger parts.
const PARTS_MAX: u64 = 9_000;
/// Parts of one transfer that are sent or received at the same time.
const PARTS_AT_ONCE: usize = 2;

/// How often the parts of one file are sent. After that the upload fails, as when the store is away.
const UPLOADS_MAX: u32 = 3;

/// How the joining of parts has ended.
enum Joined {
    Done(PutNew),
    /// There is no object, and these parts will not become one: S3 drops them after a conflict with another request (409).
    Dropped {
        cause: String,
    },
}

/// Number, offset and length of each part of an upload.
fn parts(length: u64) -> impl Iterator<Item = (usize, u64, usize)> {
    parts_of(length, PART_BYTES.max(length.div_ceil(PARTS_MAX)))
}

fn parts_of(length: u64, part_bytes: u64) -> impl Iterator<Item = (usize, u64, usize)> {
    (0..length.div_ceil(part_bytes)).map(move |part| {
        let offset = part * part_bytes;
        (part as usize, offset, (length - offset).min(part_bytes) as usize)
    })
}

impl Context {
    pub(crate) async fn upload_new(&self, key: &str, file: &Path) -> Result<PutNew, StorageError> {
        self.counted(Operation::Upload, async {
            let length = fs::metadata(file).map_err(|source| file_error(file, source))?.len();
            let result = if length <= PARTS_ABOVE_BYTES || !self.backend.takes_parts() {
                self.upload_whole(key, file, length).await?
            } else {
                self.upload_parts(key, file, length).await?
            };
            if result == PutNew::Created {
                self.metrics.transferred(Operation::Upload, length);
            }
            Ok(result)
        })
        .await
    }

    /// Retry policy for a file of this length that is transferred in a single request.
    pub(crate) fn policy_of(&self, length: u64) -> RetryPolicy {
        self.policies.transfer.times(u32::try_from(length.div_ceil(PART_BYTES).max(1)).unwrap_or(u32::MAX))
    }

    async fn upload_whole(&self, key: &str, file: &Path, length: u64) -> Result<PutNew, StorageError> {
        if !self.backend.is_local() {
            let bytes = read_file(file.to_owned(), 0, length as usize).await.map_err(|error| of_file(file, error))?;
            return self.create(key, bytes, self.policy_of(length)).await;
        }
        let mut is_repeated = false;
        let is_copied = self.try_for(Operation::Upload, key, self.policies.transfer, |made| {
            is_repeated = made > 0;
            async {
                match self.backend.copy_new(key, file).await {
                    Some(Ok(_)) => Ok(true),
                    Some(Err(AttemptError::AlreadyThere(_))) => Ok(false),
                    Some(Err(error)) => Err(error),
                    None => Err(AttemptError::Rejected("not a local store".to_owned())),
                }
            }
        });
        if is_copied.await? {
            return Ok(PutNew::Created);
        }
        Ok(match self.is_same(key, file, length).await? {
            true if is_repeated => PutNew::Created,
            same => PutNew::AlreadyThere { same },
        })
    }

    /// Whether an object and a file have the same bytes.
    ///
    /// Each request is retried by itself. If a failed request began the comparison again, a store that fails a third of its
    /// requests would fail most comparisons, and the pauses between them would grow to their maximum.
    async fn is_same(&self, key: &str, file: &Path, length: u64) -> Result<bool, StorageError> {
        let policy = self.policies.transfer;
        if self.try_for(Operation::Upload, key, policy, |_| self.backend.length(key)).await? != length {
            return Ok(false);
        }
        for (_, offset, bytes) in parts(length) {
            let range = offset..offset + bytes as u64;
            let stored =
                self.try_for(Operation::Upload, key, policy, |_| self.backend.get_range(key, range.clone())).await?;
            if stored != read_file(file.to_owned(), offset, bytes).await.map_err(|error| of_file(file, error))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn upload_parts(&self, key: &str, file: &Path, length: u64) -> Result<PutNew, StorageError> {
        let policy = self.policies.transfer;
        let mut cause = String::new();
        for _ in 0..UPLOADS_MAX {
            // Joining the parts fails if the object exists. Look before, to save sending all of them.
            let there = self.try_for(Operation::Upload, key, policy, |_| self.backend.length(key)).await;
            match there {
                Err(StorageError::NotFound { .. }) => {}
                Err(error) => return Err(error),
                Ok(_) => return Ok(PutNew::AlreadyThere { same: self.is_same(key, file, length).await? }),
            }
            let id = self.try_for(Operation::PutPart, key, policy, |_| self.backend.begin_parts(key)).await?;
            let joined = self.put_parts(key, file, length, &id).await;
            if !matches!(joined, Ok(Joined::Done(PutNew::Created))) {
                // The leftover parts are invisible, and the bucket's lifecycle rule removes them.
                if let Err(error) = self.backend.abort_parts(key, &id).await {
                    tracing::debug!(key, ?error, "object store: parts of a failed upload stay");
                }
            }
            match joined? {
                Joined::Done(result) => return Ok(result),
                Joined::Dropped { cause: last } => cause = last,
            }
        }
        Err(StorageError::Unavailable {
            operation: Operation::Upload,
            key: key.to_owned(),
            attempts: UPLOADS_MAX,
            cause,
        })
    }

    async fn put_parts(&self, key: &str, file: &Path, length: u64, id: &MultipartId) -> Result<Joined, StorageError> {
        let policy = self.policies.transfer;
        let sent: Vec<PartId> = stream::iter(parts(length))
            .map(async |(part, offset, bytes)| {
                let bytes = read_file(file.to_owned(), offset, bytes).await.map_err(|error| of_file(file, error))?;
                let attempts = self
                    .try_for(Operation::PutPart, key, policy, |_| self.backend.put_part(key, id, part, bytes.clone()));
                let sent = self.counted(Operation::PutPart, attempts).await?;
                self.metrics.transferred(Operation::PutPart, bytes.len() as u64);
                Ok(sent)
            })
            .buffered(PARTS_AT_ONCE)
            .try_collect()
            .await?;
        self.try_for(Operation::PutPart, key, self.policy_of(length), async |made| {
            let error = match self.backend.end_parts(key, id, sent.clone()).await {
                Ok(()) => return Ok(Joined::Done(PutNew::Created)),
                Err(error @ (AttemptError::AlreadyThere(_) | AttemptError::NotFound)) => error,
                Err(error) if made == 0 => return Err(error),
                Err(error) => error,
            };
            // Either another client created the object first, or the parts were joined before: by an attempt that seemed to have
            // failed, or by a proxy that sends a request twice. In both cases the parts are gone, so compare the object with the
            // file.
            match (self.is_same(key, file, length).await, error) {
                (Ok(true), _) if made > 0 => Ok(Joined::Done(PutNew::Created)),
                (Ok(same), _) => Ok(Joined::Done(PutNew::AlreadyThere { same })),
                (Err(StorageError::NotFound { .. }), AttemptError::AlreadyThere(cause)) => {
                    Ok(Joined::Dropped { cause })
                }
                (Err(StorageError::NotFound { .. }), AttemptError::NotFound) => {
                    Ok(Joined::Dropped { cause: "the store no longer has the parts".to_owned() })
                }
                (Err(_), error) => Err(error),
            }
        })
        .await
    }

    pub(crate) async fn download(&self, key: &str, file: &Path, is_local: bool) -> Result<u64, StorageError> {
        self.counted(Operation::Download, async {
            let policy = self.policies.transfer;
            let length = self
                .try_for(Operation::Download, key, policy, async |_| match self.backend.length(key).await {
                    // A 404 may also come from a proxy whose store is away. The answer to `HEAD` has no text to tell that from a
                    // missing object, so ask for one byte: that answer has a text.
                    Err(AttemptError::NotFound) => {
                        let found = self.backend.get_range(key, 0..1).await;
                        found.and_then(|_| Err(AttemptError::temporary("it was not there a moment ago")))
                    }
                    length => length,
                })
                .await?;
            let incoming = Incoming::create(file).map_err(|source| file_error(file, source))?;
            let part_bytes = if is_local { LOCAL_PART_BYTES } else { PART_BYTES };
            stream::iter(parts_of(length, part_bytes))
                .map(async |(_, offset, bytes)| {
                    let range = offset..offset + bytes as u64;
                    let part = self
                        .try_for(Operation::Download, key, policy, |_| self.backend.get_range(key, range.clone()))
                        .await?;
                    incoming.write(part, offset).await.map_err(|error| of_file(file, error))
                })
                .buffer_unordered(PARTS_AT_ONCE)
                .try_collect::<()>()
                .await?;
            incoming.finish(file).await.map_err(|error| of_file(file, error))?;
            self.metrics.transferred(Operation::Download, length);
            Ok(length)
        })
        .await
    }
}

/// A download under a temporary name beside its final place. Dropping it before `finish` deletes the file.
struct Incoming {
    file: Arc<File>,
    path: Option<PathBuf>,
}

impl Incoming {
    fn create(place: &Path) -> std::io::Result<Self> {
        let random = getrandom::u64().map_err(|error| std::io::Error::other(error.to_string()))?;
        let mut path = place.to_owned().into_os_string();
        path.push(format!(".{random:016x}.incoming"));
        let file = OpenOptions::new().write(true).create_new(true).open(&path)?;
        Ok(Incoming { file: Arc::new(file), path: Some(path.into()) })
    }

    async fn write(&self, bytes: Bytes, offset: u64) -> Result<(), AttemptError> {
        let (file, path) = (self.file.clone(), self.path.clone().unwrap_or_default());
        unblock(move || write_in_pieces(&file, &bytes, offset).map_err(|error| AttemptError::File(path, error))).await
    }

    async fn finish(mut self, place: &Path) -> Result<(), AttemptError> {
        let (file, path, place) = (self.file.clone(), self.path.clone().unwrap_or_default(), place.to_owned());
        unblock(move || {
            file.sync_all().and_then(|()| fs::rename(&path, &place)).map_err(|error| AttemptError::File(place, error))
        })
        .await?;
        self.path = None;
        Ok(())
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            let _ = fs::remove_file(path);
        }
    }
}

fn file_error(path: &Path, source: std::io::Error) -> StorageError {
    StorageError::File { path: path.to_owned(), source }
}

/// Turns an error of reading or writing the local file into a [`StorageError`].
fn of_file(path: &Path, error: AttemptError) -> StorageError {
    match error {
        AttemptError::File(path, source) => StorageError::File { path, source },
        other => file_error(path, std::io::Error::other(format!("{other:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_cover_the_file_within_the_limit() {
        for length in [0, 1, PART_BYTES, PART_BYTES + 1, 100 << 20, 1 << 40] {
            let all: Vec<_> = parts(length).collect();
            assert!(all.len() as u64 <= PARTS_MAX + 1, "{length}");
            let mut end = 0;
            for (number, (part, offset, bytes)) in all.iter().enumerate() {
                assert_eq!((number, end), (*part, *offset));
                end += *bytes as u64;
            }
            assert_eq!(length, end);
        }
    }
}

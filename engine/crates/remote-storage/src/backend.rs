//! One attempt of each operation on one store, without retries.

use std::{ops::Range, path::PathBuf, sync::Arc};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use object_store::{
    GetOptions, MultipartId, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload,
    list::PaginatedListStore,
    multipart::{MultipartStore, PartId},
    path::Path,
};

#[cfg(debug_assertions)]
use crate::faults::Faults;
use crate::{
    error::AttemptError,
    kms_check::{EMPTY_OBJECT, KmsCheck},
    local::{LocalDirectory, Mode, Source},
};

/// How objects are written.
pub(crate) enum Writes {
    /// To a directory of this machine.
    Local(Arc<LocalDirectory>),
    /// To a service.
    Service {
        pages: Arc<dyn PaginatedListStore>,
        /// Only if the service can refuse to join parts where an object exists already (S3).
        parts: Option<Arc<dyn MultipartStore>>,
        /// Only if uploads name a KMS key.
        kms: Option<KmsCheck>,
    },
}

pub(crate) struct Backend {
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) writes: Writes,
    /// Put in front of every key.
    pub(crate) prefix: Path,
    #[cfg(debug_assertions)]
    pub(crate) faults: Faults,
}

impl Backend {
    pub(crate) fn path(&self, key: &str) -> Result<Path, AttemptError> {
        let key = Path::parse(key).map_err(|error| AttemptError::Rejected(error.to_string()))?;
        Ok(self.prefix.parts().chain(key.parts()).collect())
    }

    /// Makes one attempt. Builds with debug assertions add the faults that a test has asked for.
    pub(crate) async fn faulty<T>(
        &self,
        attempt: impl Future<Output = Result<T, AttemptError>>,
    ) -> Result<T, AttemptError> {
        #[cfg(debug_assertions)]
        return self.faults.around(attempt).await;
        #[cfg(not(debug_assertions))]
        attempt.await
    }

    pub(crate) async fn get(&self, key: &str) -> Result<Bytes, AttemptError> {
        let path = self.path(key)?;
        self.faulty(async { Ok(self.seen(&path, self.store.get(&path).await).await?.bytes().await?) }).await
    }

    pub(crate) async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes, AttemptError> {
        let path = self.path(key)?;
        self.faulty(async {
            let cause = match self.seen(&path, self.store.get_range(&path, range.clone()).await).await {
                Ok(bytes) if bytes.len() as u64 == range.end - range.start => return Ok(bytes),
                Ok(bytes) => format!("{} bytes came of {range:?}", bytes.len()),
                Err(AttemptError::Temporary(cause)) => cause,
                Err(error) => return Err(error),
            };
            // Stores word the error for a range beyond an object's end differently, so ask for the object's length. If it is too
            // short, another attempt would not bring more bytes.
            match self.store.get_opts(&path, GetOptions::new().with_head(true)).await {
                Ok(found) if found.meta.size < range.end => Err(AttemptError::TooShort(found.meta.size)),
                _ => Err(AttemptError::Temporary(cause)),
            }
        })
        .await
    }

    /// Length of an object.
    pub(crate) async fn length(&self, key: &str) -> Result<u64, AttemptError> {
        let path = self.path(key)?;
        let look = GetOptions::new().with_head(true);
        self.faulty(async { Ok(self.seen(&path, self.store.get_opts(&path, look).await).await?.meta.size) }).await
    }

    /// Handles the answer to a read of an object. For a missing object some stores answer only "access denied": Ceph, and S3 for
    /// a user who may list only a part of the bucket. In that case the list of the directory tells whether the object exists. If
    /// the list is denied too, its error is returned, since it has a text; the answer to a `HEAD` request has none.
    async fn seen<T>(&self, path: &Path, found: object_store::Result<T>) -> Result<T, AttemptError> {
        let found = found.map_err(AttemptError::from);
        if !matches!(found, Err(AttemptError::Denied(_))) {
            return found;
        }
        match self.is_listed(path).await {
            Ok(false) => Err(AttemptError::NotFound),
            Err(denied @ AttemptError::Denied(_)) => Err(denied),
            // Any other failure of the list says nothing about the object: keep the first error.
            Ok(true) | Err(_) => found,
        }
    }

    /// Whether the list of its directory contains this object.
    async fn is_listed(&self, path: &Path) -> Result<bool, AttemptError> {
        let directory = path.parent();
        // Services list keys in order and can start behind a given key: start just before the object, so that few keys come
        // before it. A local directory has no order.
        let has_order = !self.is_local();
        let mut before = path.to_string();
        before.pop();
        let before = Path::parse(before).unwrap_or_default();
        let mut listed = self.store.list_with_offset(directory.as_ref(), &before);
        while let Some(object) = listed.next().await {
            let location = object.map_err(AttemptError::of_listing)?.location;
            if location == *path || (has_order && location > *path) {
                return Ok(location == *path);
            }
        }
        Ok(false)
    }

    pub(crate) async fn put(&self, key: &str, bytes: Bytes, mode: Mode) -> Result<(), AttemptError> {
        let path = self.path(key)?;
        self.faulty(async {
            match &self.writes {
                Writes::Local(directory) => {
                    let (directory, path) = (directory.clone(), path.to_string());
                    unblock(move || directory.write(&path, &Source::Bytes(&bytes), mode)).await?;
                }
                Writes::Service { .. } => {
                    self.check_kms().await?;
                    let mode = match mode {
                        Mode::Overwrite => PutMode::Overwrite,
                        Mode::Create => PutMode::Create,
                    };
                    self.store.put_opts(&path, PutPayload::from(bytes), PutOptions::from(mode)).await?;
                }
            }
            Ok(())
        })
        .await
    }

    async fn check_kms(&self) -> Result<(), AttemptError> {
        let Writes::Service { kms: Some(kms), .. } = &self.writes else { return Ok(()) };
        kms.pass(&*self.store, &self.path(EMPTY_OBJECT)?).await
    }

    /// Copies a local file into a store that is a local directory. Returns `None` for other stores.
    pub(crate) async fn copy_new(&self, key: &str, file: &std::path::Path) -> Option<Result<u64, AttemptError>> {
        let Writes::Local(directory) = &self.writes else { return None };
        let path = match self.path(key) {
            Ok(path) => path.to_string(),
            Err(error) => return Some(Err(error)),
        };
        let (directory, file) = (directory.clone(), file.to_owned());
        Some(self.faulty(unblock(move || directory.write(&path, &Source::File(&file), Mode::Create))).await)
    }

    /// Deletes objects. Missing ones are no error, and one that is refused does not keep the others.
    pub(crate) async fn delete(&self, keys: &[String]) -> Result<(), AttemptError> {
        let paths = keys.iter().map(|key| self.path(key)).collect::<Result<Vec<_>, _>>()?;
        self.faulty(async {
            let mut deleted = self.store.delete_stream(stream::iter(paths.into_iter().map(Ok)).boxed());
            let mut outcome = Ok(());
            while let Some(result) = deleted.next().await {
                match result.map_err(AttemptError::of_deletion) {
                    Ok(_) | Err(AttemptError::NotFound) => {}
                    Err(refusal @ (AttemptError::Denied(_) | AttemptError::Blocked(..))) => outcome = Err(refusal),
                    Err(error) => return Err(error),
                }
            }
            outcome
        })
        .await
    }

    /// Removes what a local store keeps of a directory without objects. Does nothing for a service, which has no directories.
    pub(crate) async fn remove_directory(&self, directory: &str) -> Result<(), AttemptError> {
        let Writes::Local(local) = &self.writes else { return Ok(()) };
        let (local, path) = (local.clone(), self.path(directory)?.to_string());
        self.faulty(unblock(move || local.remove(&path))).await
    }

    /// See [`LocalDirectory::remove_staged`]. Does nothing for a service.
    pub(crate) async fn remove_staged(&self, end: &str) -> Result<(), AttemptError> {
        let Writes::Local(local) = &self.writes else { return Ok(()) };
        let (local, end) = (local.clone(), self.path(end)?.to_string());
        unblock(move || local.remove_staged(&end)).await
    }

    /// Whether writes go to a directory of this machine.
    pub(crate) fn is_local(&self) -> bool {
        matches!(self.writes, Writes::Local(_))
    }

    /// Whether large objects may be uploaded in parts.
    pub(crate) fn takes_parts(&self) -> bool {
        self.service().is_ok()
    }

    fn service(&self) -> Result<&Arc<dyn MultipartStore>, AttemptError> {
        match &self.writes {
            Writes::Service { parts: Some(service), .. } => Ok(service),
            _ => Err(AttemptError::Rejected("this store takes no parts".to_owned())),
        }
    }

    pub(crate) async fn begin_parts(&self, key: &str) -> Result<MultipartId, AttemptError> {
        let (path, service) = (self.path(key)?, self.service()?);
        self.check_kms().await?;
        self.faulty(async { Ok(service.create_multipart(&path).await?) }).await
    }

    pub(crate) async fn put_part(
        &self,
        key: &str,
        id: &MultipartId,
        part: usize,
        bytes: Bytes,
    ) -> Result<PartId, AttemptError> {
        let (path, service) = (self.path(key)?, self.service()?);
        self.faulty(async { Ok(service.put_part(&path, id, part, PutPayload::from(bytes)).await?) }).await
    }

    pub(crate) async fn end_parts(&self, key: &str, id: &MultipartId, parts: Vec<PartId>) -> Result<(), AttemptError> {
        let (path, service) = (self.path(key)?, self.service()?);
        self.faulty(async { Ok(service.complete_multipart(&path, id, parts).await.map(drop)?) }).await
    }

    pub(crate) async fn abort_parts(&self, key: &str, id: &MultipartId) -> Result<(), AttemptError> {
        let (path, service) = (self.path(key)?, self.service()?);
        Ok(service.abort_multipart(&path, id).await?)
    }
}

/// Runs a blocking call on a thread for blocking calls.
pub(crate) async fn unblock<T: Send + 'static>(
    call: impl FnOnce() -> Result<T, AttemptError> + Send + 'static,
) -> Result<T, AttemptError> {
    match tokio::task::spawn_blocking(call).await {
        Ok(result) => result,
        Err(error) => Err(AttemptError::temporary(error)),
    }
}

/// Reads a part of a local file.
pub(crate) async fn read_file(file: PathBuf, offset: u64, length: usize) -> Result<Bytes, AttemptError> {
    use std::os::unix::fs::FileExt;
    unblock(move || {
        let mut bytes = vec![0; length];
        std::fs::File::open(&file)
            .and_then(|opened| opened.read_exact_at(&mut bytes, offset))
            .map_err(|error| AttemptError::File(file, error))?;
        Ok(Bytes::from(bytes))
    })
    .await
}

//! Keeps data out of an S3 store that accepts a KMS key and encrypts nothing.
//!
//! S3 confirms the encryption in its answer to an upload. That is too late for the uploaded object, so the first one is empty.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use object_store::{ObjectStore, ObjectStoreExt, PutPayload, path::Path};
use reqwest::header::HeaderMap;
use tokio::sync::OnceCell;

use crate::error::AttemptError;

/// The name of the empty object, below the store's prefix.
pub(crate) const EMPTY_OBJECT: &str = "kms-check";
const ENCRYPTION: &str = "x-amz-server-side-encryption";
const IGNORED: &str = "it accepts the KMS key, but does not confirm that it encrypts with it: \
    use a store with SSE-KMS, or remove kmsKey and encrypt the store's disks";

/// What is known about a store whose uploads name a KMS key.
#[derive(Clone, Default, Debug)]
pub(crate) struct KmsCheck(Arc<Known>);

#[derive(Default, Debug)]
struct Known {
    is_tried: OnceCell<()>,
    is_ignored: AtomicBool,
}

impl KmsCheck {
    /// Whether a request or an answer with these headers speaks of a KMS key.
    pub(crate) fn names_kms(headers: &HeaderMap) -> bool {
        headers.get(ENCRYPTION).is_some_and(|kind| kind.as_bytes().starts_with(b"aws:kms"))
    }

    /// Takes note of the answer to a successful `PUT` that named the key.
    pub(crate) fn note(&self, answer: &HeaderMap) {
        self.0.is_ignored.fetch_or(!Self::names_kms(answer), SeqCst);
    }

    /// Call this before each upload. The first call uploads an empty object to `path`, and deletes it.
    pub(crate) async fn pass(&self, store: &dyn ObjectStore, path: &Path) -> Result<(), AttemptError> {
        let try_key = || async {
            match store.put(path, PutPayload::new()).await.map_err(AttemptError::from) {
                // The rights may cover only some names. The answer to the first real upload then decides about all later ones.
                Err(AttemptError::Denied(_)) => return Ok(()),
                written => written?,
            };
            if let Err(error) = store.delete(path).await {
                tracing::debug!(%error, "the empty object that has tried the KMS key stays");
            }
            Ok::<_, AttemptError>(())
        };
        self.0.is_tried.get_or_try_init(try_key).await?;
        if self.0.is_ignored.load(SeqCst) { Err(AttemptError::Rejected(IGNORED.to_owned())) } else { Ok(()) }
    }
}

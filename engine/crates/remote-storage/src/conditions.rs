//! Finds out whether a store honours the condition "only if there is no such object".
//!
//! Claims, manifests and branch lists have no other fence. No member would notice a store that ignores the condition until two
//! of them race, and then it is too late.

use bytes::Bytes;

use crate::{
    error::{AttemptError, StorageError},
    local::Mode,
    metrics::Operation,
    storage::{Context, RemoteStorage},
};

impl RemoteStorage {
    /// Whether the store refuses to create an object twice. Tries it with an object `directory/check-…`, and deletes that again.
    /// A local directory always does, and is not asked.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn honours_conditions(&self, directory: &str) -> Result<bool, StorageError> {
        // Without a random number, two checks at the same moment could disturb each other, which is unlikely enough.
        let key = format!("{directory}/check-{:016x}", getrandom::u64().unwrap_or_default());
        self.run(|context| async move { context.honours_conditions(key).await }).await
    }

    /// Refuses a store for a new lakebase unless [`RemoteStorage::honours_conditions`].
    ///
    /// # Errors
    /// [`StorageError::IgnoresConditions`], or see [`StorageError`].
    pub async fn require_conditions(&self, directory: &str) -> Result<(), StorageError> {
        let is_safe = self.honours_conditions(directory).await?;
        if is_safe { Ok(()) } else { Err(StorageError::IgnoresConditions { url: self.url().to_owned() }) }
    }
}

impl Context {
    async fn honours_conditions(&self, key: String) -> Result<bool, StorageError> {
        if self.backend.is_local() {
            return Ok(true);
        }
        let (bytes, policy) = (Bytes::from_static(b"\n"), self.policies.write);
        self.create(&key, bytes.clone(), policy).await?;
        let again = async |_| match self.backend.put(&key, bytes.clone(), Mode::Create).await {
            Ok(()) => Ok(false),
            Err(AttemptError::AlreadyThere(_)) => Ok(true),
            Err(error) => Err(error),
        };
        let is_honoured = self.try_for(Operation::PutNew, &key, policy, again).await?;
        // The keys for a bucket of backups often may not delete. The object has one byte, and is never read.
        if let Err(error) = self.delete(&[key]).await {
            tracing::debug!(%error, "object store: the object of the check stays");
        }
        Ok(is_honoured)
    }
}

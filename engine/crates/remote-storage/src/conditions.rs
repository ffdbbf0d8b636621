//! Finds out whether a store honours the condition "only if there is no such object".
//!
//! Claims, manifests and branch lists have no other fence. No member would notice a store that ignores the condition until two
//! of them race, and then it is too late.

use bytes::Bytes;

use crate::{
    error::{AttemptError, StorageError},
    local::Mode,
    metrics::Operation,
    retry::{RetryPolicies, RetryPolicy},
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
        self.run(|context| async move { context.check_and_delete(key).await }).await
    }

    /// Refuses a store for a new lakebase unless [`RemoteStorage::honours_conditions`].
    ///
    /// # Errors
    /// [`StorageError::IgnoresConditions`], or see [`StorageError`].
    pub async fn require_conditions(&self, directory: &str) -> Result<(), StorageError> {
        self.require(self.honours_conditions(directory).await?)
    }

    /// Like [`RemoteStorage::require_conditions`] for a check that is repeated, by keys that may be unable to delete. Its object
    /// `directory/check-conditions` stays, so there is never a second one, and each later check needs a single write.
    ///
    /// # Errors
    /// As [`RemoteStorage::require_conditions`].
    pub async fn require_conditions_repeatedly(&self, directory: &str) -> Result<(), StorageError> {
        let key = format!("{directory}/check-conditions");
        self.require(self.run(|context| async move { context.honours_conditions(&key).await }).await?)
    }

    fn require(&self, is_honoured: bool) -> Result<(), StorageError> {
        if is_honoured { Ok(()) } else { Err(StorageError::IgnoresConditions { url: self.url().to_owned() }) }
    }
}

impl Context {
    async fn check_and_delete(&self, key: String) -> Result<bool, StorageError> {
        let is_honoured = self.honours_conditions(&key).await?;
        // The keys for a bucket of backups often may not delete. The object has one byte, and is never read.
        if !self.backend.is_local()
            && let Err(error) = self.delete(&[key]).await
        {
            tracing::debug!(%error, "object store: the object of the check stays");
        }
        Ok(is_honoured)
    }

    async fn honours_conditions(&self, key: &str) -> Result<bool, StorageError> {
        // Google Cloud Storage and R2 take one write a second for a name, so a caller's short budget would not do.
        let budget = self.policies.write.budget.max(RetryPolicies::default().write.budget);
        let (bytes, policy) = (Bytes::from_static(b"\n"), RetryPolicy { budget, ..self.policies.write });
        if self.backend.is_local() {
            return Ok(true);
        }
        // The object is never read: an old one may be archived, or encrypted with a key that is retired.
        for _ in 0..2 {
            let is_refused = async |_| match self.backend.put(key, bytes.clone(), Mode::Create).await {
                Ok(()) => Ok(false),
                Err(AttemptError::AlreadyThere(_)) => Ok(true),
                Err(error) => Err(error),
            };
            if self.try_for(Operation::PutNew, key, policy, is_refused).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

//! What the status says about object storage beyond the errors of finished calls: a write that is still being tried, and whether
//! conditional writes work.

use std::{rc::Rc, time::Duration};

use crate::{
    api::{StorageTrouble, StorageTroubleCode},
    owner::Owner,
};

/// A write that has failed, or had no answer, for this long is reported. Its last attempt may be minutes away.
const FAILING_MAX: Duration = Duration::from_secs(10);

/// Pause before conditional writes are tried, so that the first reads after a start have the store to themselves.
const FIRST_PAUSE: Duration = Duration::from_secs(5);

/// The pause doubles after each failure, up to this.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// Finds out once whether object storage honours conditional writes. The main branch's shard with hash 0 does so for all.
pub async fn try_conditions(owner: Rc<Owner>) {
    // A page server without safekeepers only reads object storage.
    if owner.range().begin != 0 || owner.process.config.safekeepers.is_empty() {
        return;
    }
    let is_main = || owner.storage.machine().branch_list().is_none_or(|list| list.main == owner.log().branch);
    let mut pause = FIRST_PAUSE;
    while owner.tasks.until(is_main).await && owner.tasks.pause(pause).await {
        match owner.store.storage().honours_conditions(&owner.log().to_string()).await {
            Ok(honours) => return owner.has_conditional_writes.set(Some(honours)),
            // Uploads report a store that is away.
            Err(error) => tracing::debug!(%error, "conditional writes could not be tried"),
        }
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

impl Owner {
    /// Why object storage takes no writes at present, if it does not.
    pub fn storage_trouble(&self) -> Option<StorageTrouble> {
        self.troubles.storage_trouble().or_else(|| {
            let (age, message) = self.store.storage().failing_write()?;
            (age >= FAILING_MAX).then_some(StorageTrouble { code: StorageTroubleCode::Failing, message })
        })
    }
}

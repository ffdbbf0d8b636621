//! Copies the layers that a restored lakebase borrows from its backup, while the database runs.
//!
//! Reads do not wait for this: `remote-storage` takes a layer from the backup as long as the lakebase's store lacks it.

use std::{rc::Rc, sync::Arc, time::Duration};

use backup_store::Loan;
use remote_storage::Borrowed;

use crate::owner::Owner;

/// Pause after a failure, and while another page server copies. It doubles, since each attempt reads a damaged layer again.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);

const TROUBLE: &str = "layers of the backup cannot be copied";

/// Returns when the lakebase borrows nothing, which for most lakebases is at once. Only shards with hash 0 look.
pub async fn copy_borrowed(owner: Rc<Owner>) {
    let mut pause = PAUSE;
    while owner.range().begin == 0 {
        match attempt(&owner).await {
            Ok(()) => owner.solved(TROUBLE),
            // Other tasks report a failure of the lakebase's own store.
            Err(error) if owner.borrowed_bytes.get().is_none() => {
                tracing::debug!(%error, "borrowed layers are unknown")
            }
            Err(error) => owner.report(TROUBLE, &error),
        }
        if owner.borrowed_bytes.get() == Some(0) || !owner.pause(pause).await {
            return;
        }
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

async fn attempt(owner: &Owner) -> Result<(), Box<dyn std::error::Error>> {
    let (storage, log) = (owner.store.storage().clone(), owner.log());
    let Some(borrowed) = Borrowed::get(&storage, log.cluster).await? else {
        owner.borrowed_bytes.set(Some(0));
        return Ok(());
    };
    // 0 means that the backup is not needed any more, so the count stays above it until the loan has ended.
    let show = |bytes: u64| owner.borrowed_bytes.set(Some(bytes.max(1)));
    show(owner.borrowed_bytes.get().unwrap_or(borrowed.copies.iter().map(|copy| copy.bytes).sum()));
    if borrowed.is_temporary || owner.store.branch_lists().current().await?.main != log.branch {
        return Ok(());
    }
    let loan = Arc::new(Loan::open(storage, log.cluster, borrowed)?);
    let missing = behind(&loan, Loan::missing).await?;
    let (mut left, mut outcome) = (missing.iter().map(|copy| copy.bytes).sum(), Ok(()));
    for copy in missing {
        show(left);
        if owner.is_stopping() {
            return Ok(());
        }
        let scratch = owner.process.config.data_dir.clone();
        // The scratch file needs room on the disk, which cached layers may have filled.
        owner.files.reserve(copy.bytes)?;
        // One lost layer must not keep the others in the backup.
        match behind(&loan, move |loan| loan.copy_if_needed(&copy, &scratch)).await {
            Ok(()) => left -= copy.bytes,
            Err(error) => {
                owner.report(TROUBLE, &error);
                outcome = Err(error);
            }
        }
    }
    outcome?;
    behind(&loan, Loan::end).await?;
    owner.borrowed_bytes.set(Some(0));
    owner.begin_sweep();
    tracing::info!("all layers of the backup are copied");
    Ok(())
}

async fn behind<T: Send + 'static>(loan: &Arc<Loan>, call: impl FnOnce(&Loan) -> T + Send + 'static) -> T {
    let loan = loan.clone();
    driver::unblock_behind(move || call(&loan)).await
}

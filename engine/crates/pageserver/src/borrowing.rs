//! Copies the layers that a restored lakebase borrows from its backup, while the database runs.
//!
//! Reads do not wait for this: `remote-storage` takes a layer from the backup as long as the lakebase's store lacks it.

use std::{cell::Cell, rc::Rc, sync::Arc, time::Duration};

use backup_store::Loan;
use remote_storage::Borrowed;

use crate::{
    layer_files::{NoRoom, Purpose},
    owner::Owner,
};

/// Pause after a failure, and while another page server copies. It doubles, since each attempt reads a damaged layer again.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// Pause while other layers have the room on the disk.
const ROOM_PAUSE: Duration = Duration::from_millis(50);

pub const TROUBLE: &str = "layers of the backup cannot be copied";

/// The progress of [`copy_borrowed`].
#[derive(Default)]
pub struct Borrowing {
    bytes: Cell<Option<u64>>,
}

impl Borrowing {
    /// See [`crate::api::Status::borrowed_bytes`].
    pub fn bytes(&self) -> Option<u64> {
        self.bytes.get()
    }
}

/// Returns when the lakebase borrows nothing, which for most lakebases is at once. Only shards with hash 0 look.
pub async fn copy_borrowed(owner: Rc<Owner>) {
    let mut pause = PAUSE;
    while owner.range().begin == 0 {
        match attempt(&owner).await {
            Ok(()) => owner.troubles.solved(TROUBLE),
            // Other tasks report a failure of the lakebase's own store.
            Err(error) if owner.borrowing.bytes().is_none() => {
                tracing::debug!(%error, "borrowed layers are unknown")
            }
            Err(error) => owner.troubles.report(TROUBLE, &error),
        }
        if owner.borrowing.bytes() == Some(0) || !owner.tasks.pause(pause).await {
            return;
        }
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

async fn attempt(owner: &Owner) -> Result<(), Box<dyn std::error::Error>> {
    let (storage, log) = (owner.store.storage().clone(), owner.log());
    let Some(borrowed) = Borrowed::get(&storage, log.cluster).await? else {
        owner.borrowing.bytes.set(Some(0));
        return Ok(());
    };
    // 0 means that the backup is not needed any more, so the count stays above it until the loan has ended.
    let show = |bytes: u64| owner.borrowing.bytes.set(Some(bytes.max(1)));
    show(owner.borrowing.bytes().unwrap_or(borrowed.copies.iter().map(|copy| copy.bytes).sum()));
    if borrowed.is_temporary || owner.store.branch_lists().current().await?.main != log.branch {
        return Ok(());
    }
    let loan = Arc::new(Loan::open(storage, log.cluster, borrowed)?);
    let missing = behind(&loan, Loan::missing).await?;
    let (mut left, mut outcome) = (missing.iter().map(|copy| copy.bytes).sum(), Ok(()));
    for copy in missing {
        show(left);
        if owner.tasks.is_stopping() {
            return Ok(());
        }
        let scratch = owner.process.config.data_dir.clone();
        // The scratch file needs room on the disk, which cached layers may have filled.
        let _room = loop {
            // Frozen layers go first, or ingest would stand still until the last copy.
            if owner.state.borrow().frozen().is_empty() {
                match owner.files.reserve(copy.bytes, Purpose::Upload) {
                    Err(NoRoom::Limit { .. }) => {}
                    room => break room?,
                }
            }
            if !owner.tasks.pause(ROOM_PAUSE).await {
                return Ok(());
            }
        };
        // One lost layer must not keep the others in the backup.
        match behind(&loan, move |loan| loan.copy_if_needed(&copy, &scratch)).await {
            Ok(()) => left -= copy.bytes,
            Err(error) => {
                owner.troubles.report(TROUBLE, &error);
                outcome = Err(error);
            }
        }
    }
    outcome?;
    behind(&loan, Loan::end).await?;
    owner.borrowing.bytes.set(Some(0));
    owner.storage.begin_sweep();
    tracing::info!("all layers of the backup are copied");
    Ok(())
}

async fn behind<T: Send + 'static>(loan: &Arc<Loan>, call: impl FnOnce(&Loan) -> T + Send + 'static) -> T {
    let loan = loan.clone();
    driver::unblock_behind(move || call(&loan)).await
}

//! Returns freed memory to the system when the page server has little to do.
//!
//! The allocator keeps what the start, a flush or a compaction has freed, if memory in use lies above it. Most branches are idle
//! from their start on, and each would keep it for ever.

use std::{rc::Rc, time::Duration};

use crate::owner::Owner;

/// How often the load is checked while memory waits to be returned.
const INTERVAL: Duration = Duration::from_secs(5);

/// The server is idle below this share of a core. Returning memory locks the allocator, which would delay readers.
const IDLE_PERMILLE: u32 = 20;

/// A server that is never idle returns memory this often, while it is below [`CALM_PERMILLE`]. Otherwise it would keep for ever the
/// most that its caches once had.
const CALM_INTERVAL: Duration = Duration::from_secs(60);
const CALM_PERMILLE: u32 = 250;

/// Returns memory once after the start and after each new manifest, until the process stops.
pub async fn return_when_idle(owner: Rc<Owner>) {
    let (mut is_first, mut returned_at) = (true, driver::now());
    while owner.tasks.pause(INTERVAL).await {
        let busy_permille = owner.load.borrow().busy_permille();
        let is_idle = busy_permille < IDLE_PERMILLE;
        if is_idle || busy_permille < CALM_PERMILLE && driver::now().since(returned_at) >= CALM_INTERVAL {
            returned_at = driver::now();
            if is_idle && std::mem::take(&mut is_first) {
                // An unused branch would keep for ever what its start has read. Later pauses leave warm caches alone.
                owner.files.forget_blocks();
                owner.state.borrow_mut().forget_pages();
            }
            let sequence = owner.storage.manifest().sequence;
            // SAFETY: no pointers. The result only says whether there was anything to return.
            #[cfg(target_env = "gnu")]
            driver::unblock(|| unsafe { libc::malloc_trim(0) }).await;
            owner.tasks.until(|| !is_idle || owner.storage.manifest().sequence != sequence).await;
        }
    }
}

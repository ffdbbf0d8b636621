//! Leases of positions: garbage collection on page servers keeps the pages that a replica may still request.
//!
//! A writer requests the newest pages and needs no lease for itself. It leases the redo position of its last checkpoint, where a
//! new replica begins.

use std::{fs, path::Path, rc::Rc, time::Duration};

use pageclient::Cause;
use pgformat::ControlFile;
use pgtypes::Lsn;
use wire::page::PageErrorCode;

use super::Cache;

/// How long page servers keep a position after the last renewal.
pub const LEASE_SECONDS: u32 = 120;
/// How often the lease on page servers is renewed. Each renewal moves it to the current position.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// How long one renewal may take.
const RENEW_LIMIT: Duration = Duration::from_secs(5);

/// Regularly renews the lease by which page servers keep the pages that replicas need, until the cache ends. New shards get the
/// lease at once, because they do not inherit the leases of their parents.
pub(super) async fn renew(cache: Rc<Cache>) {
    let mut shards = cache.client.shards();
    loop {
        let is_due = || (cache.ended.get() || cache.client.shards() != shards).then_some(());
        driver::timeout(RENEW_INTERVAL, cache.lease_due.until(is_due)).await;
        if cache.ended.get() {
            return;
        }
        shards = cache.client.shards();
        let is_writer = cache.setup.area.is_writer();
        let wanted = match is_writer {
            true => checkpoint_redo(&cache.setup.pgdata),
            // A replica leases its replayed position. A read in progress may use an earlier position, but ends long before the
            // previous lease expires.
            false => Some(Lsn(cache.setup.blocks.map().commit_lsn())),
        };
        let Some(wanted) = wanted else { continue };
        let deadline = driver::now().after(RENEW_LIMIT);
        match cache.client.take_lease(wanted, LEASE_SECONDS, deadline).await {
            Ok(_) => {}
            Err(error) if matches!(error.cause, Cause::Server { code: PageErrorCode::BelowHorizon, .. }) => {
                if !is_writer {
                    (cache.setup.on_lease_lost)(error.to_string());
                    return;
                }
                tracing::warn!(%error, "no replica can start before the next checkpoint");
            }
            Err(error) => tracing::warn!(%error, "a lease on a position is not renewed yet"),
        }
    }
}

/// The redo position of PostgreSQL's last checkpoint. `None` while PostgreSQL writes the file.
fn checkpoint_redo(pgdata: &Path) -> Option<Lsn> {
    let file = fs::read(pgdata.join("global/pg_control")).ok()?;
    Some(ControlFile::parse(&file).ok()?.checkpoint.redo)
}

//! Ingests the WAL of a backup's stream, for a page server that reads that backup (`stored.rs`).

use backup_store::Replay;
use filter::WalFilter;

use crate::{archive::take, moment::Wanted, owner::Owner};

/// Ingests the stream until the shard has `until`, or else up to the stream's last whole record.
///
/// # Errors
/// For people: an object is missing or damaged.
pub async fn take_stream(owner: &Owner, mut replay: Replay, until: Wanted) -> Result<(), String> {
    let mut filter =
        WalFilter::new(owner.positions.summary(), owner.segment_bytes, owner.major, owner.range(), owner.striping);
    loop {
        let ingested = owner.positions.summary();
        let is_reached = match until {
            Wanted::Position(lsn) => ingested.record_end >= lsn,
            Wanted::Time(time) => ingested.commit_timestamp > time,
            Wanted::Newest => false,
        };
        if is_reached {
            return Ok(());
        }
        let next;
        (next, replay) = driver::unblock(move || (replay.next(), replay)).await;
        let taken = match next {
            None => return Ok(()),
            Some(Ok(wal)) => take(owner, &mut filter, &wal, ingested.record_end)
                .await
                .map_err(|error| format!("the stream's WAL cannot be replayed: {error}")),
            Some(Err(error)) => Err(error.to_string()),
        };
        let advice = |error| format!("{error}; for the commits before that, give --at {}", owner.positions.ingested());
        taken.map_err(advice)?;
    }
}

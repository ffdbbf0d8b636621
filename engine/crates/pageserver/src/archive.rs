//! Reads WAL from the archive in object storage, when no safekeeper has what the shard needs next.

use std::rc::Rc;

use filter::WalFilter;
use pgtypes::Lsn;
use remote_storage::{ARCHIVE_SEGMENT_BYTES, ArchiveError, WalArchive};
use wire::append::{FrameReader, Hello, Message, Purpose, decode};

use crate::{
    feed::{FeedError, SILENCE_LIMIT, STEP_LIMIT, open},
    owner::Owner,
};

/// Ingests archived segments from the shard's position on, as far as the archive has them.
///
/// Segments end within records. The last record is completed with plain WAL from a safekeeper. A safekeeper cannot feed the shard
/// at this point, because it no longer has the start of that record, and the archive gets the rest only with the next full
/// segment.
///
/// # Errors
/// For the log: the archive has no WAL for this position, or it cannot be read or ingested.
pub async fn from_archive(owner: &Rc<Owner>) -> Result<(), String> {
    owner.source.begin("archive");
    let begin = owner.positions.summary().record_end;
    let mut filter = take_segments(owner).await?;
    if filter.position() == begin && !owner.tasks.is_stopping() {
        return Err(format!("it has no segment with {begin} yet"));
    }
    let is_within_record = filter.summary().record_end < filter.position();
    if is_within_record && !owner.tasks.is_stopping() { finish_record(owner, &mut filter).await } else { Ok(()) }
}

/// Ingests the whole archive, for a shard without safekeepers. The record in which the last segment ends stays incomplete.
///
/// # Errors
/// For people: a segment cannot be read or ingested.
pub async fn all_of_archive(owner: &Owner) -> Result<(), String> {
    take_segments(owner).await.map(drop)
}

/// Ingests all segments that the archive has, and returns the filter behind the last one.
async fn take_segments(owner: &Owner) -> Result<WalFilter, String> {
    let position = owner.positions.summary();
    let mut filter = WalFilter::new(position, owner.segment_bytes, owner.major, owner.range(), owner.striping);
    let archive = WalArchive::new(owner.store.storage().clone(), owner.log());
    tracing::info!(from = %position.record_end, "reading WAL from the archive");
    while !owner.tasks.is_stopping() {
        let at = filter.position();
        let begin = at.floor(ARCHIVE_SEGMENT_BYTES);
        let segment = match archive.get_segment(begin).await {
            Ok(segment) => segment,
            Err(ArchiveError::Storage(error)) if error.is_not_found() => break,
            Err(error) => return Err(error.to_string()),
        };
        owner.process.metrics.received_bytes.inc_by(segment.len() as u64);
        let rest = segment.get(at.offset_in(ARCHIVE_SEGMENT_BYTES) as usize..).unwrap_or_default();
        if rest.is_empty() {
            return Err(format!("archived segment {begin} ends before {at}"));
        }
        take(owner, &mut filter, rest, Lsn::INVALID)
            .await
            .map_err(|error| format!("archived segment {begin}: {error}"))?;
    }
    Ok(filter)
}

/// Feeds WAL to the filter, and ingests the resulting batches.
///
/// # Errors
/// The WAL is damaged, or the process stops.
pub async fn take(owner: &Owner, filter: &mut WalFilter, mut wal: &[u8], commit_lsn: Lsn) -> Result<(), FeedError> {
    while !wal.is_empty() {
        let fed = filter.feed(wal)?;
        wal = &wal[fed..];
        let commit_lsn = commit_lsn.max(owner.positions.commit_lsn()).max(filter.summary().record_end);
        if let Some(batch) = filter.take_batch(commit_lsn, owner.positions.term()) {
            owner.take_in(batch).await?;
        }
    }
    Ok(())
}

async fn finish_record(owner: &Owner, filter: &mut WalFilter) -> Result<(), String> {
    let mut failed = String::new();
    for safekeeper in &owner.process.config.safekeepers {
        match read_on(owner, filter, &safekeeper.append).await {
            Ok(()) => return Ok(()),
            Err(error) => failed = format!("{}: {error}", safekeeper.append),
        }
    }
    Err(format!("the archive ends within a record at {}, and its rest cannot be had: {failed}", filter.position()))
}

/// Reads plain WAL from a safekeeper until a record has ended.
async fn read_on(owner: &Owner, filter: &mut WalFilter, address: &str) -> Result<(), FeedError> {
    let purpose = Purpose::Read { begin_lsn: filter.position() };
    let hello = Hello { log: owner.log(), system_id: owner.system_id, purpose };
    let before = filter.summary().record_end;
    let mut connection = open(hello, address, STEP_LIMIT, owner.process.tls.as_ref()).await?;
    let mut frames = FrameReader::new();
    loop {
        while let Some(frame) = frames.next()? {
            match decode(frame)? {
                Message::WalData(data) if data.begin_lsn == filter.position() => {
                    owner.process.metrics.received_bytes.inc_by(data.bytes.len() as u64);
                    take(owner, filter, data.bytes, data.commit_lsn).await?;
                    if filter.summary().record_end > before {
                        return Ok(());
                    }
                }
                Message::Error(error) => return Err(FeedError::Refused(error.code, error.text)),
                _ => return Err(FeedError::Unexpected),
            }
        }
        // A timeout may drop the read halfway, since the connection is closed then.
        let read = driver::timeout(SILENCE_LIMIT, connection.read(frames.take_buffer(false))).await;
        let (read, buffer) = read.ok_or(FeedError::Silent)?;
        frames.return_buffer(buffer);
        if read? == 0 {
            return Err(FeedError::Closed);
        }
    }
}

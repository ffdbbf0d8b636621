//! Fetches the metadata of a new PGDATA, with the few SLRU pages that PostgreSQL reads at its start and at a promotion. It gets
//! all other pages when it reads them.

use layers::Key;
use pageclient::{BlockRead, Metadata, PageClient, PageError};
use pgtypes::{Instant, Lsn};
use wire::page::PAGE_BYTES;

use crate::pages::read;

/// The metadata as of `at`.
///
/// # Errors
/// A page server cannot answer.
pub async fn start_metadata(client: &PageClient, at: Lsn, deadline: Instant) -> Result<Metadata, PageError> {
    let mut metadata = client.metadata_with_slru_lists(at, deadline).await?;
    let wanted = backup::slru_pages_of_start(&metadata.values);
    let reads: Vec<_> = wanted.iter().map(|(slru, pages)| BlockRead::of_slru(*slru, pages.clone(), at)).collect();
    for ((slru, pages), bytes) in wanted.into_iter().zip(read(client, &reads).await?) {
        let values = pages.zip(bytes.chunks(PAGE_BYTES)).map(|(page, bytes)| (Key::slru(slru, page), bytes.to_vec()));
        metadata.values.extend(values);
    }
    metadata.values.sort_by_key(|(key, _)| *key);
    Ok(metadata)
}

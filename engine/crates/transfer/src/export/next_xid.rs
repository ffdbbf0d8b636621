//! Chooses the next transaction id for an exported PGDATA. The rule is that of [`last_xids`].

use layers::{Key, KeyKind, Metadata};
use metadata::{Counters, CountersError};
use shard::{SlruPages, last_xids};

/// The last full transaction id that has a place in `pg_xact`. Returns 0 if there are no counters, which the plan refuses later.
///
/// # Errors
/// The counters are damaged.
pub(super) fn last_full_xid(metadata: &[(Key, Vec<u8>)], slrus: &SlruPages) -> Result<u64, CountersError> {
    let value_of = |key| metadata.binary_search_by_key(&key, |(key, _)| *key).ok().map(|at| &metadata[at].1);
    let Some(counters) = value_of(Key::metadata(Metadata::Checkpoint)) else { return Ok(0) };
    let (known, pages) = last_xids(&Counters::from_bytes(counters)?);
    let exists = |key: Key| matches!(key.kind(), Ok(KeyKind::Slru(slru, page)) if slrus.contains(slru, page));
    Ok(pages.take_while(|(key, _)| exists(*key)).last().map_or(known, |(_, last)| last))
}

#[cfg(test)]
mod tests {
    use layers::Slru;
    use pgformat::{CheckPoint, sample};
    use pgtypes::Lsn;

    use super::*;

    const PER_PAGE: u64 = 32_768;

    fn metadata_at(next_full_xid: u64, pages: &[u32]) -> Vec<(Key, Vec<u8>)> {
        let checkpoint = CheckPoint { redo: Lsn(8), next_full_xid, ..sample::CHECKPOINT };
        let counters = Counters { checkpoint, checkpoint_lsn: Lsn(8), settings: sample::SETTINGS };
        let mut values = vec![(Key::metadata(Metadata::Checkpoint), counters.to_bytes())];
        values.extend(pages.iter().map(|page| (Key::slru(Slru::TransactionStatus, *page), vec![0; 8192])));
        values.sort();
        values
    }

    #[test]
    fn ids_continue_after_the_last_page() {
        let epoch = 1u64 << 32;
        let last_page = (epoch / PER_PAGE - 1) as u32;
        for (next, pages, expected) in [
            (740, &[0][..], PER_PAGE - 1),
            // The page for later ids was created after the counters were stored.
            (740, &[0, 1], 2 * PER_PAGE - 1),
            (PER_PAGE, &[0], PER_PAGE - 1),
            (PER_PAGE + 1, &[0, 1], 2 * PER_PAGE - 1),
            // Page 9 is an old page: it lies behind a gap, and does not count.
            (5 * PER_PAGE + 7, &[4, 5, 9], 6 * PER_PAGE - 1),
            // Ids continue in the next epoch.
            (epoch - 5, &[last_page - 1, last_page], epoch - 1),
            (epoch - 5, &[0, last_page], epoch + PER_PAGE - 1),
            (epoch + 5, &[0, last_page], epoch + PER_PAGE - 1),
        ] {
            let metadata = metadata_at(next, pages);
            let slrus = SlruPages::of_values(&metadata).unwrap();
            assert_eq!(Ok(expected), last_full_xid(&metadata, &slrus), "{next} {pages:?}");
        }
        assert_eq!(Ok(0), last_full_xid(&[], &SlruPages::default()));
    }
}

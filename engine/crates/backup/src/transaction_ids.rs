//! Sets the next transaction id, and checks the SLRU pages that PostgreSQL reads when it starts.

use alloc::{collections::BTreeMap, vec, vec::Vec};

use layers::Slru;
use metadata::{Counters, SLRU_PAGE_BYTES};
use shard::SlruPages;

use crate::{plan::PlanError, slru_files::metadata_slru};

/// The first ids of each epoch are reserved (`FirstNormalTransactionId`).
const FIRST_NORMAL_XID: u64 = 3;

/// Advances the next transaction id past `max_full_xid`, but not beyond the pages of `pg_xact`. A page server may have rounded up
/// its counters beyond them, and PostgreSQL reads the page of the next id when it starts (`TrimCLOG`). A page
/// exists if it is `listed`, or among `pages`.
///
/// # Errors
/// The log uses ids whose page does not exist, so a value was lost.
pub(crate) fn settle_next_xid(
    counters: &mut Counters,
    max_full_xid: u64,
    listed: &SlruPages,
    pages: &mut BTreeMap<(Slru, u32), Vec<u8>>,
) -> Result<(), PlanError> {
    counters.observe(max_full_xid);
    let per_page = u64::from(metadata::Slru::TransactionStatus.entries_per_page());
    let epoch_pages = (1u64 << 32) / per_page;
    let in_epoch = |full_page: u64| (full_page % epoch_pages) as u32;
    let exists = |slru, page| listed.contains(slru, page) || pages.contains_key(&(slru, page));
    check_multixacts(&counters.checkpoint, exists)?;
    let next = &mut counters.checkpoint.next_full_xid;
    let has_page = |full_page: u64| exists(Slru::TransactionStatus, in_epoch(full_page));
    // Reserved ids need no page.
    let end = if *next & 0xFFFF_FFFF <= FIRST_NORMAL_XID { *next & !0xFFFF_FFFF } else { *next };
    let last_page = end.saturating_sub(1) / per_page;
    if !has_page(last_page) {
        let page_start = last_page * per_page;
        if max_full_xid >= page_start || !has_page(last_page.saturating_sub(1)) {
            return Err(PlanError::MissingPage { slru: Slru::TransactionStatus, page: in_epoch(last_page) });
        }
        *next = page_start;
    }
    // An epoch begins with id 3, in the middle of a page that its first transaction would create. PostgreSQL reads this page when
    // it starts.
    if *next & 0xFFFF_FFFF <= FIRST_NORMAL_XID {
        *next = *next & !0xFFFF_FFFF | FIRST_NORMAL_XID;
        if !has_page(0) {
            pages.insert((Slru::TransactionStatus, 0), vec![0; SLRU_PAGE_BYTES]);
        }
    }
    Ok(())
}

/// Checks the pages that `TrimMultiXact` reads when PostgreSQL starts.
fn check_multixacts(checkpoint: &pgformat::CheckPoint, exists: impl Fn(Slru, u32) -> bool) -> Result<(), PlanError> {
    for (slru, id) in
        [(Slru::MultixactOffsets, checkpoint.next_multi), (Slru::MultixactMembers, checkpoint.next_multi_offset)]
    {
        let page = metadata_slru(slru).page_of(id);
        if id % metadata_slru(slru).entries_per_page() != 0 && !exists(slru, page) {
            return Err(PlanError::MissingPage { slru, page });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pgformat::{CheckPoint, ServerSettings, sample};
    use pgtypes::Lsn;

    use super::*;

    const EPOCH: u64 = 1 << 32;
    const LAST_PAGE: u32 = 131_071;

    fn counters(next_full_xid: u64) -> Counters {
        let checkpoint = CheckPoint { next_full_xid, ..sample::CHECKPOINT };
        let settings = ServerSettings { wal_log_hints: true, ..sample::SETTINGS };
        Counters { checkpoint, checkpoint_lsn: Lsn(0), settings }
    }

    fn pages(numbers: &[u32]) -> BTreeMap<(Slru, u32), Vec<u8>> {
        let page = |number: &u32| ((Slru::TransactionStatus, *number), vec![0; SLRU_PAGE_BYTES]);
        numbers.iter().map(page).chain([((Slru::MultixactOffsets, 0), vec![0; SLRU_PAGE_BYTES])]).collect()
    }

    /// The next id must follow every id in the log, or PostgreSQL would reuse one. Where the counters were rounded up, it must
    /// not lie beyond the pages of `pg_xact`.
    #[test]
    fn next_xid_follows_the_log_and_lies_within_pg_xact() {
        for (in_counters, max, existing, expected) in [
            (700, 720, &[0][..], Some(721)),
            (750, 720, &[0], Some(750)),
            (32_768, 720, &[0], Some(32_768)),
            (32_769, 720, &[0], Some(32_768)),
            (40_000, 32_767, &[0], Some(32_768)),
            (40_000, 32_768, &[0], None),
            (700, 32_768, &[0], None),
            (700, 32_768, &[0, 1], Some(32_769)),
            (700, 720, &[], None),
            (EPOCH - 10, EPOCH - 1, &[LAST_PAGE], Some(EPOCH + 3)),
            (EPOCH + 3, EPOCH - 1, &[LAST_PAGE], Some(EPOCH + 3)),
            (EPOCH + 50, EPOCH - 1, &[LAST_PAGE], Some(EPOCH + 3)),
            (EPOCH + 50, EPOCH + 7, &[LAST_PAGE, 0], Some(EPOCH + 50)),
            (EPOCH + 50, EPOCH + 7, &[LAST_PAGE], None),
        ] {
            let mut counters = counters(in_counters);
            let mut pages = pages(existing);
            let result = settle_next_xid(&mut counters, max, &SlruPages::default(), &mut pages);
            let found = result.is_ok().then_some(counters.checkpoint.next_full_xid);
            assert_eq!(expected, found, "counters {in_counters}, log {max}, pages {existing:?}");
            if let Some(next) = found.filter(|next| next % 32_768 != 0) {
                let page = (next % EPOCH / 32_768) as u32;
                assert!(pages.contains_key(&(Slru::TransactionStatus, page)), "PostgreSQL reads page {page}");
            }
        }
    }

    #[test]
    fn lost_multixact_page_is_an_error() {
        let mut counters = counters(700);
        counters.checkpoint.next_multi_offset = 1637;
        let missing = PlanError::MissingPage { slru: Slru::MultixactMembers, page: 1 };
        assert_eq!(Err(missing), settle_next_xid(&mut counters, 0, &SlruPages::default(), &mut pages(&[0])));
    }
}

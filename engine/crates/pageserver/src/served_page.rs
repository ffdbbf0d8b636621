//! Adds to a rebuilt page what PostgreSQL expects in a file but does not log: hint bits and the checksum. Erases what replay
//! has left of removed rows.

use layers::{Key, KeyKind};
use redo::{PAGE_BYTES, Page};
use wal::Fork;

/// Finishes the page of a relation's `key`. `has_checksums`: whether the database has data checksums.
pub fn finish_page(key: Key, page: &mut Page, has_checksums: bool) {
    let Ok(KeyKind::Block { fork, block, .. }) = key.kind() else { return };
    if fork == Fork::Main {
        redo::set_hints(page);
        pgformat::erase_remnants(&mut page.0);
    }
    if has_checksums {
        set_page_checksum(&mut page.0, block);
    }
}

/// Like [`pgformat::set_page_checksum`], with the processor's wider instructions, which that pure crate cannot choose at run time.
fn set_page_checksum(page: &mut [u8; PAGE_BYTES], block: u32) {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return unsafe { with_avx2(page, block) };
    }
    pgformat::set_page_checksum(page, block);
}

/// Without AVX2 the compiler may only use SSE2, which cannot multiply lanes of 32 bits.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn with_avx2(page: &mut [u8; PAGE_BYTES], block: u32) {
    pgformat::set_page_checksum(page, block);
}

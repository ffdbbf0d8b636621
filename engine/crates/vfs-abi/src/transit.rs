//! Pages on their way from the agent to a reader, which pass by the local disk. They lie behind the sample of shared buffers.
//!
//! A page carries the version of its block. Every change of an absent block changes that version, so a page is right for as
//! long as the block is absent with it. A later page may take its place at any time, and the reader then asks again.

use crate::blocks::{BLOCK_BYTES, FileRef, PageVersion};
use core::sync::atomic::{
    AtomicU32,
    Ordering::{Acquire, Relaxed, Release},
    fence,
};

/// Places for pages: 2 MiB. A page is needed only until its reader has woken up.
const PLACES: usize = 256;
const PAGE_WORDS: usize = BLOCK_BYTES as usize / 4;

/// A page as bytes.
pub type PageBytes = [u8; BLOCK_BYTES as usize];

/// The shared words. All zeros: no page, since an incarnation is odd.
#[repr(C)]
pub struct Transit([Place; PLACES]);

#[repr(C)]
struct Place {
    /// Raised before and after each change, so it is odd during one.
    sequence: AtomicU32,
    /// File slot, incarnation, block, and the two words of the version.
    name: [AtomicU32; 5],
    page: [AtomicU32; PAGE_WORDS],
}

const _: () = assert!(size_of::<Transit>() == 2_103_296, "the size is part of the format");

impl Transit {
    fn place(&self, file: FileRef, block: u32) -> &Place {
        &self.0[file.slot.wrapping_mul(101).wrapping_add(block) as usize % PLACES]
    }

    /// The agent's half; only one thread may call it.
    pub fn put(&self, file: FileRef, block: u32, version: PageVersion, page: &PageBytes) {
        let place = self.place(file, block);
        let sequence = place.sequence.load(Relaxed);
        place.sequence.store(sequence.wrapping_add(1), Relaxed);
        fence(Release);
        let values = [file.slot, file.incarnation, block, version.word, version.reclaims];
        place.name.iter().zip(values).for_each(|(word, value)| word.store(value, Relaxed));
        place
            .page
            .iter()
            .zip(page.as_chunks().0)
            .for_each(|(word, bytes)| word.store(u32::from_ne_bytes(*bytes), Relaxed));
        place.sequence.store(sequence.wrapping_add(2), Release);
    }

    /// The library's half: copies the page of this version. False if it is not here; `page` may then hold any bytes.
    pub fn take(&self, file: FileRef, block: u32, version: PageVersion, page: &mut PageBytes) -> bool {
        let place = self.place(file, block);
        let sequence = place.sequence.load(Acquire);
        let name = place.name.each_ref().map(|word| word.load(Relaxed));
        if !sequence.is_multiple_of(2) || name != [file.slot, file.incarnation, block, version.word, version.reclaims] {
            return false;
        }
        page.as_chunks_mut()
            .0
            .iter_mut()
            .zip(&place.page)
            .for_each(|(bytes, word)| *bytes = word.load(Relaxed).to_ne_bytes());
        fence(Acquire);
        sequence == place.sequence.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_page_of_the_same_file_block_and_version_is_taken() {
        const FILE: FileRef = FileRef { slot: 3, incarnation: 1 };
        const VERSION: PageVersion = PageVersion { word: 2, reclaims: 0 };
        static TRANSIT: Transit = Transit(
            [const {
                Place {
                    sequence: AtomicU32::new(0),
                    name: [const { AtomicU32::new(0) }; 5],
                    page: [const { AtomicU32::new(0) }; PAGE_WORDS],
                }
            }; PLACES],
        );
        let (page, mut taken) = (core::array::from_fn(|at| (at % 251) as u8), [0; BLOCK_BYTES as usize]);
        TRANSIT.put(FILE, 7, VERSION, &page);
        assert!(TRANSIT.take(FILE, 7, VERSION, &mut taken) && taken == page);
        assert!(!TRANSIT.take(FILE, 7, PageVersion { word: 3, ..VERSION }, &mut taken));
        assert!(!TRANSIT.take(FILE, 7, PageVersion { reclaims: 2, ..VERSION }, &mut taken));
        assert!(!TRANSIT.take(FileRef { incarnation: 3, ..FILE }, 7, VERSION, &mut taken));
        TRANSIT.put(FILE, 7 + PLACES as u32, VERSION, &page);
        assert!(!TRANSIT.take(FILE, 7, VERSION, &mut taken));
    }
}

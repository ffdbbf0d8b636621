//! Joins SLRU pages into files. Most pages stay in the page service, and their files have holes.

use alloc::{collections::BTreeMap, format, string::String, vec, vec::Vec};
use core::ops::Range;

use layers::{Key, KeyKind, Metadata, Slru};
use metadata::{Counters, SLRU_PAGE_BYTES};
use shard::SlruPages;

use crate::plan::SmallFile;

/// Pages of a file (`SLRU_PAGES_PER_SEGMENT`).
const FILE_PAGES: u32 = 32;
/// Pages before that of the next id that a start fetches. They have the status of the last 500,000 transactions.
const RECENT_PAGES: u32 = 15;
/// Pages behind that of the next id that a start fetches: the stored counters may lag a little.
const LATER_PAGES: u32 = 2;

/// A file of an SLRU with pages that only the page service has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlruFile {
    pub slru: Slru,
    /// The number in the file's name.
    pub segment: u32,
    /// A bit for each page that has to be fetched.
    absent: u32,
    /// The pages that are known, by their numbers in the file. Pages that are neither known nor absent are zeros.
    pub local: Vec<(u32, Vec<u8>)>,
}

impl SlruFile {
    /// Path relative to PGDATA.
    pub fn path(&self) -> String {
        let slru = metadata_slru(self.slru);
        format!("{}/{}", slru.directory(), slru.file(self.first_page()).0)
    }

    /// Number of the file's first page in its SLRU.
    pub fn first_page(&self) -> u32 {
        self.segment * FILE_PAGES
    }

    /// Length of the file in pages.
    pub fn pages(&self) -> u32 {
        self.local.iter().map(|(page, _)| page + 1).fold(FILE_PAGES - self.absent.leading_zeros(), u32::max)
    }

    pub fn bytes(&self) -> u64 {
        u64::from(self.pages()) * SLRU_PAGE_BYTES as u64
    }

    /// Whether the page with this number in the file has to be fetched.
    pub fn is_absent(&self, page: u32) -> bool {
        self.absent >> page & 1 == 1
    }

    /// The pages that have to be fetched, by their numbers in the file.
    pub fn absent_runs(&self) -> Vec<Range<u32>> {
        let pages: Vec<u32> = (0..FILE_PAGES).filter(|page| self.is_absent(*page)).collect();
        pages.chunk_by(|page, next| page + 1 == *next).map(|run| run[0]..run[0] + run.len() as u32).collect()
    }

    /// The bytes of the file, with zeros in place of absent pages.
    pub fn local_contents(&self) -> Vec<u8> {
        let mut contents = vec![0; self.pages() as usize * SLRU_PAGE_BYTES];
        for (page, bytes) in &self.local {
            contents[*page as usize * SLRU_PAGE_BYTES..][..SLRU_PAGE_BYTES].copy_from_slice(bytes);
        }
        contents
    }
}

/// An SLRU page has a wrong length.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("page {page} of {} has {bytes} bytes, expected {SLRU_PAGE_BYTES}", metadata_slru(*.slru).directory())]
pub struct SlruError {
    pub slru: Slru,
    pub page: u32,
    /// Actual length of the page.
    pub bytes: usize,
}

/// Converts between the types of `layers` and `metadata` for an SLRU.
pub(crate) fn metadata_slru(slru: Slru) -> metadata::Slru {
    match slru {
        Slru::TransactionStatus => metadata::Slru::TransactionStatus,
        Slru::MultixactOffsets => metadata::Slru::MultixactOffsets,
        Slru::MultixactMembers => metadata::Slru::MultixactMembers,
        Slru::CommitTimestamps => metadata::Slru::CommitTimestamps,
    }
}

/// The listed pages that a start fetches at once: the newest of each SLRU, those of prepared transactions, and the offset of the oldest multixact. PostgreSQL reads
/// them when it starts or is promoted (`TrimCLOG`, `TrimMultiXact`). Empty if the values are damaged, which the plan reports.
pub fn slru_pages_of_start(metadata: &[(Key, Vec<u8>)]) -> Vec<(Slru, Range<u32>)> {
    let value_of = |key| metadata.iter().find(|value| value.0 == key);
    let counters =
        value_of(Key::metadata(Metadata::Checkpoint)).and_then(|(_, value)| Counters::from_bytes(value).ok());
    let lists: Vec<_> = Slru::ALL.into_iter().filter_map(|slru| value_of(Key::slru_list(slru)).cloned()).collect();
    let (Some(Counters { checkpoint, .. }), Ok(listed)) = (counters, SlruPages::of_values(&lists)) else {
        return Vec::new();
    };
    let mut wanted = SlruPages::default();
    // The page behind that of a prepared transaction may have its subtransactions.
    let prepared = metadata.iter().filter_map(|(key, _)| match key.kind() {
        Ok(KeyKind::Metadata(Metadata::TwoPhase(xid))) => Some(xid as u32),
        _ => None,
    });
    let prepared =
        prepared.flat_map(|xid| [Slru::TransactionStatus, Slru::CommitTimestamps].map(|slru| (slru, xid, 0, 1)));
    for (slru, id, before, behind) in prepared.chain([
        (Slru::TransactionStatus, checkpoint.next_full_xid as u32, RECENT_PAGES, LATER_PAGES),
        (Slru::CommitTimestamps, checkpoint.next_full_xid as u32, RECENT_PAGES, LATER_PAGES),
        (Slru::MultixactOffsets, checkpoint.next_multi, RECENT_PAGES, LATER_PAGES),
        (Slru::MultixactMembers, checkpoint.next_multi_offset, RECENT_PAGES, LATER_PAGES),
        (Slru::MultixactOffsets, checkpoint.oldest_multi, 0, 0),
    ]) {
        let (page, circle) = (metadata_slru(slru).page_of(id), metadata_slru(slru).page_of(u32::MAX) + 1);
        let pages = (circle + page - before..=circle + page + behind).map(|page| page % circle);
        pages.filter(|page| listed.contains(slru, *page)).for_each(|page| wanted.insert(slru, page..page + 1));
    }
    Slru::ALL.into_iter().flat_map(|slru| wanted.runs(slru).map(move |run| (slru, run))).collect()
}

/// The files that contain the `given` and the `listed` pages, each up to its last page: those whose contents are known, and the
/// others. Missing pages in between are zeros, as in PostgreSQL's own sparse files.
pub(crate) fn slru_files(
    given: BTreeMap<(Slru, u32), Vec<u8>>,
    listed: &SlruPages,
) -> Result<(Vec<SmallFile>, Vec<SlruFile>), SlruError> {
    let empty = |slru, segment| SlruFile { slru, segment, absent: 0, local: Vec::new() };
    let mut files: BTreeMap<(Slru, u32), SlruFile> = BTreeMap::new();
    for (slru, run) in Slru::ALL.into_iter().flat_map(|slru| listed.runs(slru).map(move |run| (slru, run))) {
        for segment in run.start / FILE_PAGES..run.end.div_ceil(FILE_PAGES) {
            let below = |page: u32| ((1u64 << page.saturating_sub(segment * FILE_PAGES).min(FILE_PAGES)) - 1) as u32;
            let file = files.entry((slru, segment)).or_insert_with(|| empty(slru, segment));
            file.absent |= below(run.end) & !below(run.start);
        }
    }
    for ((slru, page), value) in given {
        if value.len() != SLRU_PAGE_BYTES {
            return Err(SlruError { slru, page, bytes: value.len() });
        }
        let file = files.entry((slru, page / FILE_PAGES)).or_insert_with(|| empty(slru, page / FILE_PAGES));
        file.absent &= !(1 << (page % FILE_PAGES));
        file.local.push((page % FILE_PAGES, value));
    }
    let (known, others): (Vec<_>, Vec<_>) = files.into_values().partition(|file| file.absent == 0);
    Ok((
        known.into_iter().map(|file| SmallFile { path: file.path(), contents: file.local_contents() }).collect(),
        others,
    ))
}

#[cfg(test)]
mod tests {
    use pgformat::{CheckPoint, sample};
    use pgtypes::Lsn;

    use super::*;

    fn page(byte: u8) -> Vec<u8> {
        vec![byte; SLRU_PAGE_BYTES]
    }

    #[test]
    fn missing_pages_of_a_file_are_zeros() {
        let pages = BTreeMap::from([
            ((Slru::TransactionStatus, 0), page(1)),
            ((Slru::TransactionStatus, 2), page(2)),
            ((Slru::TransactionStatus, 31), page(3)),
            ((Slru::TransactionStatus, 32), page(4)),
            ((Slru::MultixactMembers, 82_040 * 32 + 1), page(5)),
        ]);
        let (files, _) = slru_files(pages, &SlruPages::default()).expect("files");
        let lengths: Vec<_> = files.iter().map(|file| (&*file.path, file.contents.len() / SLRU_PAGE_BYTES)).collect();
        assert_eq!(vec![("pg_xact/0000", 32), ("pg_xact/0001", 1), ("pg_multixact/members/14078", 2)], lengths);
        let xact = &files[0].contents;
        for number in 0..32 {
            let expected =
                [(0, 1), (2, 2), (31, 3)].iter().find(|(page, _)| *page == number).map_or(0, |(_, byte)| *byte);
            let bytes = &xact[number * SLRU_PAGE_BYTES..][..SLRU_PAGE_BYTES];
            assert!(bytes.iter().all(|byte| *byte == expected), "page {number}");
        }
    }

    #[test]
    fn page_of_a_wrong_length_is_refused() {
        let pages = BTreeMap::from([((Slru::MultixactOffsets, 7), vec![0; 100])]);
        let refused = SlruError { slru: Slru::MultixactOffsets, page: 7, bytes: 100 };
        assert_eq!(Err(refused), slru_files(pages, &SlruPages::default()));
    }

    #[test]
    fn listed_pages_are_absent_unless_they_are_given() {
        let (slru, mut listed) = (Slru::CommitTimestamps, SlruPages::default());
        listed.insert(slru, 30..66);
        listed.insert(slru, 68..70);
        listed.insert(slru, 96..97);
        let given = BTreeMap::from([((slru, 69), page(1)), ((slru, 96), page(2))]);
        let (known, others) = slru_files(given, &listed).expect("files");
        assert_eq!(vec![SmallFile { path: "pg_commit_ts/0003".into(), contents: page(2) }], known);
        let shape = |file: &SlruFile| {
            (file.segment, file.pages(), file.absent_runs().iter().map(|run| (run.start, run.end)).collect())
        };
        let expected = vec![(0, 32, vec![(30, 32)]), (1, 32, vec![(0, 32)]), (2, 6, vec![(0, 2), (4, 5)])];
        assert_eq!(expected, others.iter().map(shape).collect::<Vec<(_, _, Vec<_>)>>());
    }

    #[test]
    fn start_fetches_the_newest_pages_also_across_the_wraparound() {
        let checkpoint = CheckPoint {
            next_full_xid: 1 << 32 | 40_000,
            oldest_multi: 5000,
            next_multi: 204_800,
            ..sample::CHECKPOINT
        };
        let counters = Counters { checkpoint, checkpoint_lsn: Lsn(0), settings: sample::SETTINGS };
        let (xact, offsets, mut listed) = (Slru::TransactionStatus, Slru::MultixactOffsets, SlruPages::default());
        listed.insert(xact, 0..2);
        listed.insert(xact, 100_000..131_072);
        listed.insert(offsets, 0..101);
        let mut values = vec![(Key::metadata(Metadata::Checkpoint), counters.to_bytes())];
        values.extend(Slru::ALL.map(|slru| (Key::slru_list(slru), listed.list(slru))));
        values.push((Key::metadata(Metadata::TwoPhase(110_000 * 32_768)), Vec::new()));
        let expected =
            vec![(xact, 0..2), (xact, 110_000..110_002), (xact, 131_058..131_072), (offsets, 2..3), (offsets, 85..101)];
        assert_eq!(expected, slru_pages_of_start(&values));
    }
}

//! Which pages of the SLRUs exist, without their contents.
//!
//! An old database has more than a million of them, but in a few runs. Knows nothing about how layers are loaded.

use alloc::{
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};
use core::ops::Range;

use layers::{Index, Key, KeyKind, KeyRange, LayerDescription, LayerKind, Slru, ValueKind};
use pgtypes::Lsn;

/// Most changes that [`SlruHistory`] can undo; then it forgets the oldest. So many new pages have 128 MiB.
const CHANGES_MAX: usize = 16_384;
/// No SLRU has more pages: 2^32 commit timestamps need 5.3 million.
const PAGES_MAX: u32 = 1 << 23;

/// A set of SLRU pages.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SlruPages {
    /// The end of each run, by its first page. Runs do not touch each other.
    runs: BTreeMap<(Slru, u32), u32>,
}

/// The list of an SLRU's pages cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the list of the pages of {0:?} is damaged")]
pub struct SlruListError(pub Slru);

impl SlruPages {
    /// The pages that metadata values list or contain.
    ///
    /// # Errors
    /// A list is damaged.
    pub fn of_values(values: &[(Key, Vec<u8>)]) -> Result<SlruPages, SlruListError> {
        let mut pages = SlruPages::default();
        for (key, value) in values {
            match key.kind() {
                Ok(KeyKind::Slru(slru, _)) if *key == Key::slru_list(slru) => pages.add_list(slru, value)?,
                Ok(KeyKind::Slru(slru, page)) => pages.insert(slru, page..page + 1),
                _ => {}
            }
        }
        Ok(pages)
    }

    pub fn contains(&self, slru: Slru, page: u32) -> bool {
        self.run_before(slru, page).is_some_and(|run| run.contains(&page))
    }

    /// The runs of one SLRU, in ascending order.
    pub fn runs(&self, slru: Slru) -> impl Iterator<Item = Range<u32>> + '_ {
        self.runs.range((slru, 0)..=(slru, u32::MAX)).map(|((_, first), end)| *first..*end)
    }

    /// The keys of all pages, in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = Key> + '_ {
        self.runs.iter().flat_map(|((slru, first), end)| (*first..*end).map(|page| Key::slru(*slru, page)))
    }

    /// The last run that begins at or before `page`.
    fn run_before(&self, slru: Slru, page: u32) -> Option<Range<u32>> {
        self.runs.range((slru, 0)..=(slru, page)).next_back().map(|((_, first), end)| *first..*end)
    }

    /// Adds pages; `pages` is not empty.
    pub fn insert(&mut self, slru: Slru, mut pages: Range<u32>) {
        while let Some(run) = self.run_before(slru, pages.end).filter(|run| run.end >= pages.start) {
            pages.end = pages.end.max(run.end);
            if run.start <= pages.start {
                pages.start = run.start;
                break;
            }
            self.runs.remove(&(slru, run.start));
        }
        self.runs.insert((slru, pages.start), pages.end);
    }

    /// Removes pages; `pages` is not empty.
    pub fn remove(&mut self, slru: Slru, pages: Range<u32>) {
        while let Some(run) = self.run_before(slru, pages.end - 1).filter(|run| run.end > pages.start) {
            self.runs.remove(&(slru, run.start));
            for rest in [run.start..pages.start, pages.end..run.end].into_iter().filter(|rest| !rest.is_empty()) {
                self.runs.insert((slru, rest.start), rest.end);
            }
        }
    }

    /// The list of one SLRU, as the page protocol sends it: first page and end of each run.
    pub fn list(&self, slru: Slru) -> Vec<u8> {
        self.runs(slru).flat_map(|run| [run.start, run.end]).flat_map(u32::to_le_bytes).collect()
    }

    pub(crate) fn add_list(&mut self, slru: Slru, list: &[u8]) -> Result<(), SlruListError> {
        let (runs, []) = list.as_chunks::<8>() else { return Err(SlruListError(slru)) };
        for &[a, b, c, d, e, f, g, h] in runs {
            let run = u32::from_le_bytes([a, b, c, d])..u32::from_le_bytes([e, f, g, h]);
            if run.is_empty() || run.end > PAGES_MAX {
                return Err(SlruListError(slru));
            }
            self.insert(slru, run);
        }
        Ok(())
    }

    /// Follows what the `keys` of a layer say up to `lsn`. `images` are the image layers up to `lsn`, which hide older values. Pass
    /// images first, then deltas by their positions, then the layers in memory.
    pub fn follow_layer(
        &mut self,
        (layer, keys): (&LayerDescription, KeyRange),
        index: &Index,
        images: &[LayerDescription],
        lsn: Lsn,
    ) {
        let is_newer = |image: &&LayerDescription| image.lsns.through > layer.lsns.after;
        let newer: Vec<_> =
            images.iter().filter(is_newer).filter(|it| !it.keys.intersection(&keys).is_empty()).collect();
        let through = lsn.min(layer.lsns.through);
        for (key, values) in index.keys_from(keys.begin).take_while(|(key, _)| *key < keys.end) {
            let counts = |at: Lsn| layer.kind == LayerKind::Image || at <= through;
            let Some(last) = values.take_while(|value| counts(value.lsn)).last() else { continue };
            if !newer.iter().any(|image| image.lsns.through >= last.lsn && image.keys.contains(key)) {
                self.follow(key, last.kind);
            }
        }
    }

    /// Follows a value that is newer than all earlier ones of its key.
    pub fn follow(&mut self, key: Key, kind: ValueKind) {
        match key.kind() {
            Ok(KeyKind::Slru(slru, page)) if kind == ValueKind::Absent => self.remove(slru, page..page + 1),
            Ok(KeyKind::Slru(slru, page)) => self.insert(slru, page..page + 1),
            _ => {}
        }
    }
}

/// The pages as of the last record, and their latest changes: a replica starts some minutes before that record.
#[derive(Debug, Default)]
pub(crate) struct SlruHistory {
    pub pages: SlruPages,
    /// Position of each change, its pages, and whether they were added.
    changes: VecDeque<(Lsn, Slru, Range<u32>, bool)>,
    /// Earlier positions cannot be restored.
    pub known_from: Lsn,
}

impl SlruHistory {
    pub fn add(&mut self, lsn: Lsn, slru: Slru, page: u32) {
        if !self.pages.contains(slru, page) {
            self.pages.insert(slru, page..page + 1);
            self.note(lsn, slru, page..page + 1, true);
        }
    }

    /// Removes the pages for which `is_cut` holds, and returns them.
    pub fn cut(&mut self, lsn: Lsn, slru: Slru, is_cut: impl Fn(u32) -> bool) -> Vec<Range<u32>> {
        let mut gone: Vec<Range<u32>> = Vec::new();
        for page in self.pages.runs(slru).flatten().filter(|page| is_cut(*page)) {
            match gone.last_mut().filter(|run| run.end == page) {
                Some(run) => run.end += 1,
                None => gone.push(page..page + 1),
            }
        }
        for run in &gone {
            self.pages.remove(slru, run.clone());
            self.note(lsn, slru, run.clone(), false);
        }
        gone
    }

    fn note(&mut self, lsn: Lsn, slru: Slru, pages: Range<u32>, are_added: bool) {
        if self.changes.len() == CHANGES_MAX
            && let Some((forgotten, ..)) = self.changes.pop_front()
        {
            self.known_from = self.known_from.max(forgotten);
        }
        self.changes.push_back((lsn, slru, pages, are_added));
    }

    /// The pages as of `lsn`; `None` if that is too long ago.
    pub fn at(&self, lsn: Lsn) -> Option<SlruPages> {
        let mut pages = (lsn >= self.known_from).then(|| self.pages.clone())?;
        for (_, slru, changed, were_added) in self.changes.iter().rev().take_while(|(at, ..)| *at > lsn) {
            match were_added {
                true => pages.remove(*slru, changed.clone()),
                false => pages.insert(*slru, changed.clone()),
            }
        }
        Some(pages)
    }
}

#[cfg(test)]
mod tests {
    use alloc::{collections::BTreeSet, vec};

    use super::*;

    const SLRU: Slru = Slru::MultixactMembers;

    #[test]
    fn runs_behave_like_a_set_of_pages() {
        let (mut pages, mut model, mut random) = (SlruPages::default(), BTreeSet::new(), 1u32);
        for _ in 0..5000 {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let (slru, first) = (Slru::ALL[(random >> 30) as usize], (random >> 20) % 50);
            let run = first..first + 1 + (random >> 12) % 9;
            let keys = run.clone().map(|page| Key::slru(slru, page));
            if random >> 9 & 1 == 0 {
                pages.insert(slru, run);
                model.extend(keys);
            } else {
                pages.remove(slru, run);
                keys.for_each(|key| _ = model.remove(&key));
            }
            assert!(pages.keys().eq(model.iter().copied()));
            assert!((0..60).all(|page| pages.contains(slru, page) == model.contains(&Key::slru(slru, page))));
            assert!(pages.runs(slru).zip(pages.runs(slru).skip(1)).all(|(run, next)| run.end < next.start));
            let lists = Slru::ALL.map(|slru| (Key::slru_list(slru), pages.list(slru)));
            assert_eq!(Ok(&pages), SlruPages::of_values(&lists).as_ref());
        }
    }

    #[test]
    fn damaged_list_is_refused() {
        for list in [vec![0; 7], vec![0; 8], vec![0, 0, 0, 0, 0, 0, 0, 9]] {
            assert_eq!(Err(SlruListError(SLRU)), SlruPages::of_values(&[(Key::slru_list(SLRU), list)]));
        }
    }

    #[test]
    fn history_restores_recent_positions_and_no_others() {
        let mut history = SlruHistory::default();
        (0..4).for_each(|page| history.add(Lsn(10 + u64::from(page)), SLRU, page));
        history.add(Lsn(15), SLRU, 0);
        assert_eq!(vec![0..1, 2..4], history.cut(Lsn(20), SLRU, |page| page != 1));
        history.add(Lsn(30), SLRU, 0);
        let at = |history: &SlruHistory, lsn| Some(history.at(Lsn(lsn))?.runs(SLRU).flatten().collect::<Vec<_>>());
        for (lsn, expected) in [(9, &[][..]), (11, &[0, 1]), (14, &[0, 1, 2, 3]), (20, &[1]), (30, &[0, 1])] {
            assert_eq!(Some(expected.to_vec()), at(&history, lsn), "{lsn}");
        }
        (0..CHANGES_MAX as u32).for_each(|page| history.add(Lsn(40), SLRU, 100 + page));
        assert_eq!((None, Some(vec![0, 1])), (at(&history, 29), at(&history, 30)));
    }
}

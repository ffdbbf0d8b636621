//! Limits what one verification reads again, so that everything has its turn over several. Pure.
//!
//! Each layer and table has a fixed *place* on a ring. A verification goes along the ring until its budget is used, and the next
//! one resumes there. So nothing misses its turn when other things come, go or grow.

use std::{collections::BTreeMap, fmt, str::FromStr};

/// A position on the ring.
pub(crate) type Place = u128;

/// Where a verification has stopped, for the next one. The default is for the first.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Resume {
    /// The backup that was verified. Copies that later backups have made are new.
    pub(crate) backup: u64,
    pub(crate) layers: Place,
    pub(crate) older_layers: Place,
    pub(crate) tables: Place,
}

/// The stretch of the ring that one verification checks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    from: Place,
    /// `None` for the whole ring.
    length: Option<Place>,
}

/// The place of the thing with this name. The lower 96 bits are 0, and are left for the pieces of the thing.
pub(crate) fn place_of(name: &str) -> Place {
    Place::from(hash_of(name)) << 96
}

pub(crate) fn hash_of(name: &str) -> u32 {
    // A CRC alone is linear, and would keep the regular distances of OIDs.
    layers::stripe_hash(wal::crc32c(0, name.as_bytes()), 0)
}

impl Turn {
    /// Takes as many of `things`, each with its bytes, as fit into `budget`. The first place is taken whatever its size.
    pub(crate) fn new(things: impl Iterator<Item = (Place, u64)>, from: Place, budget: u64) -> Turn {
        let mut by_distance: BTreeMap<Place, u64> = BTreeMap::new();
        for (place, bytes) in things {
            *by_distance.entry(place.wrapping_sub(from)).or_default() += bytes;
        }
        let mut used = 0;
        let first_left = by_distance.into_iter().find(|(_, bytes)| {
            let is_first = used == 0;
            used += bytes;
            used > budget && !is_first
        });
        Turn { from, length: first_left.map(|(distance, _)| distance) }
    }

    pub(crate) fn has(self, place: Place) -> bool {
        self.length.is_none_or(|length| place.wrapping_sub(self.from) < length)
    }

    /// Where the next turn begins.
    pub(crate) fn end(self) -> Place {
        self.from.wrapping_add(self.length.unwrap_or(0))
    }
}

impl fmt::Display for Resume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The leading bits of a place say most, so reversed bytes give short numbers.
        let [layers, older, tables] = [self.layers, self.older_layers, self.tables].map(Place::swap_bytes);
        write!(f, "{}-{layers:x}-{older:x}-{tables:x}", self.backup)
    }
}

impl FromStr for Resume {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Resume, Self::Err> {
        let place = |text| Place::from_str_radix(text, 16).ok().map(Place::swap_bytes);
        let parse = || {
            let [backup, layers, older, tables] = text.split('-').collect::<Vec<_>>()[..] else { return None };
            let backup = backup.parse().ok()?;
            Some(Resume { backup, layers: place(layers)?, older_layers: place(older)?, tables: place(tables)? })
        };
        parse().ok_or("expected what the last verification has printed after `--resume`")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// A terabyte of layers, of which a twentieth is replaced between two verifications.
    #[test]
    fn each_turn_keeps_the_budget_and_what_stays_has_its_turn_in_time() {
        const LAYER_BYTES: u64 = 128 << 20;
        let (mut from, mut seen) = (0, BTreeSet::new());
        for week in 0..17 {
            let name = |index: u32| format!("{index}/{}", if index.is_multiple_of(20) { week } else { 0 });
            let places: Vec<Place> = (0..8000).map(|index| place_of(&name(index))).collect();
            let turn = Turn::new(places.iter().map(|place| (*place, LAYER_BYTES)), from, 64 << 30);
            let taken: Vec<usize> = (0..places.len()).filter(|index| turn.has(places[*index])).collect();
            assert!((511..=512).contains(&taken.len()), "{}", taken.len());
            seen.extend(taken);
            from = turn.end();
        }
        assert!((0..8000_usize).all(|index| index.is_multiple_of(20) || seen.contains(&index)));
    }

    #[test]
    fn what_fits_is_taken_whole_and_what_is_too_large_does_not_block_the_ring() {
        let things = [(10, 5), (20, 50), (30, 5)];
        let taken = |from, budget| {
            let turn = Turn::new(things.into_iter(), from, budget);
            (things.map(|(place, _)| turn.has(place)), turn.end())
        };
        assert_eq!(([true, true, true], 25), taken(25, 60));
        assert_eq!(([true, false, true], 20), taken(25, 10));
        assert_eq!(([false, true, false], 30), taken(20, 10));
    }

    #[test]
    fn resume_is_read_as_it_is_written() {
        let resume = Resume { backup: 7, layers: place_of("a"), older_layers: 0, tables: Place::MAX - 1 };
        assert_eq!(Ok(resume), resume.to_string().parse());
        for text in ["", "7", "7-0-0", "7-0-0-0-0", "x-0-0-0", "7-0-0-g"] {
            assert!(text.parse::<Resume>().is_err(), "{text}");
        }
    }
}

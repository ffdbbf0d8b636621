//! Finds out which free-space maps of PGDATA have changed since the page service got them.
//!
//! No WAL describes them. PostgreSQL writes them at its checkpoints, so they are checked after each one and uploaded a few at a
//! time, in the parts of `pgformat::compact_free_space`. Knows nothing about how the maps reach the page service.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use backup::{FreeSpaceFiles, MapPart};
use compute_postgres::{FileRights, SharedDeferred, Stamp, User, stamp};
use pgformat::{compact_free_space, free_space_parts};
use wal::{Fork, crc32c};

use crate::cold_start::key_in;

/// Bytes of maps after which a round ends. The agent reads them itself, and must also be able to react to a fence.
const ROUND_BYTES: u64 = 4 << 20;
/// What it costs to look at a map that has not changed, in such bytes: a round has at most 8,192 parts.
const LOOK_BYTES: u64 = 512;

/// A part of a map whose present version the page service does not have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangedMap {
    /// Its name in the page service.
    pub name: String,
    /// The map in compact form; empty if the page service should remove it.
    pub contents: Vec<u8>,
    stamp: Option<Stamp>,
}

impl ChangedMap {
    /// Contents that travel like a map, but are made of no file.
    pub fn without_file(name: &str, contents: Vec<u8>) -> Self {
        Self { name: name.to_owned(), contents, stamp: None }
    }
}

/// The version of a part that the page service has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Known {
    /// Stamp of the file from which it was made; `None` if the file has to be read.
    stamp: Option<Stamp>,
    /// Checksum of its compact form; `None` if the part must be uploaded again.
    checksum: Option<u32>,
}

/// The free-space maps of one PGDATA, and what the page service has of them.
pub struct FreeSpaceMaps {
    pgdata: PathBuf,
    user: Option<User>,
    /// Tells which maps PostgreSQL has never opened. These have not changed, although their files are missing or empty.
    deferred: SharedDeferred,
    /// Stamp of `pg_control` at the last check. Every checkpoint writes that file, after the maps.
    control: Option<Stamp>,
    known: BTreeMap<MapPart, Known>,
    /// The parts that still have to be looked at.
    waiting: VecDeque<MapPart>,
    left_out_by_start: usize,
}

impl FreeSpaceMaps {
    /// Creates the state for a PGDATA that was just made with the page service's `maps`. PostgreSQL runs as `user`.
    ///
    /// # Errors
    /// `pg_control` cannot be examined.
    pub fn after_cold_start(
        pgdata: &Path,
        maps: &FreeSpaceFiles,
        deferred: SharedDeferred,
        user: Option<&User>,
    ) -> io::Result<Self> {
        let used = maps.parts.iter().map(|(part, checksum)| (*part, Known { stamp: None, checksum: Some(*checksum) }));
        Ok(Self {
            pgdata: pgdata.to_owned(),
            user: user.cloned(),
            deferred,
            control: stamp(&pgdata.join(CONTROL))?,
            known: used.chain(maps.useless.iter().map(|part| (*part, Known::default()))).collect(),
            waiting: maps.useless.iter().copied().collect(),
            left_out_by_start: maps.left_out,
        })
    }

    /// Marks the maps that PostgreSQL has opened as not uploaded, because the page service may have lost them.
    pub fn forget(&mut self) {
        for (_, known) in self.known.iter_mut().filter(|(part, _)| !is_untouched(&self.deferred, **part)) {
            *known = Known::default();
        }
        self.control = None;
    }

    /// Looks for changed maps if there was a checkpoint since the last check. Costs one `stat` if there was none.
    ///
    /// # Errors
    /// A directory cannot be read.
    pub fn scan_after_checkpoint(&mut self) -> io::Result<()> {
        let control = stamp(&self.pgdata.join(CONTROL))?;
        if control == self.control {
            return Ok(());
        }
        self.scan()?;
        // Remember the stamp of `pg_control` only after the scan, so that a failed scan is repeated.
        self.control = control;
        Ok(())
    }

    /// Lists the maps that may have been changed or removed.
    ///
    /// # Errors
    /// A directory cannot be read.
    pub fn scan(&mut self) -> io::Result<()> {
        let _rights = FileRights::of(self.user.as_ref())?;
        let new = self.first_parts()?.into_iter().filter(|part| !self.known.contains_key(part));
        let may_differ =
            |(part, known): &(&MapPart, &Known)| known.checksum.is_none() || !is_untouched(&self.deferred, **part);
        let old = self.known.iter().filter(may_differ).map(|(part, _)| *part);
        // Parts that wait already keep their place. Otherwise frequent checkpoints would keep the last ones waiting for ever.
        let waiting: BTreeSet<MapPart> = self.waiting.iter().copied().collect();
        self.waiting.extend(new.chain(old).filter(|part| !waiting.contains(part)));
        Ok(())
    }

    /// Whether parts are left for [`FreeSpaceMaps::next_round`].
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The changed ones among the next parts. They are not returned again before the next check.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn next_round(&mut self) -> io::Result<Vec<ChangedMap>> {
        let _rights = FileRights::of(self.user.as_ref())?;
        let mut round = Vec::new();
        let mut bytes = 0;
        while bytes < ROUND_BYTES {
            let Some(part) = self.waiting.pop_front() else { break };
            round.extend(self.changed(part, &mut bytes)?);
        }
        Ok(round)
    }

    /// Records that the page service has this version of the part.
    pub fn mark_uploaded(&mut self, map: &ChangedMap) {
        let Some(part) = MapPart::named(&map.name) else { return };
        if map.stamp.is_none() {
            self.known.remove(&part);
        } else {
            self.known.insert(part, Known { stamp: map.stamp, checksum: Some(crc32c(0, &map.contents)) });
        }
    }

    /// Puts parts back that the page service did not take: a later round returns them.
    pub fn requeue(&mut self, names: impl IntoIterator<Item = String>) {
        self.waiting.extend(names.into_iter().filter_map(|name| MapPart::named(&name)));
    }

    /// Number of maps that this PostgreSQL did not get, for lack of memory or disk.
    pub fn left_out(&self) -> usize {
        self.left_out_by_start + self.deferred.table().maps_left_out() as usize
    }

    /// The new version of a part, if the page service lacks it. Adds the cost to `bytes`.
    fn changed(&mut self, part: MapPart, bytes: &mut u64) -> io::Result<Option<ChangedMap>> {
        *bytes += LOOK_BYTES;
        let path = self.pgdata.join(part.path());
        // Read the stamp before the file: if the file changes meanwhile, the next check sees it.
        let stamp = stamp(&path)?;
        let file_bytes = stamp.map_or(0, |stamp| stamp.bytes);
        let next = MapPart { number: part.number + 1, ..part };
        if next.number < free_space_parts(file_bytes) && !self.known.contains_key(&next) {
            self.waiting.push_front(next);
        }
        let known = self.known.get(&part).copied();
        if stamp.is_some() && known.is_some_and(|known| known.stamp == stamp) {
            return Ok(None);
        }
        let read = |file: File| {
            compact_free_space(part.number, file_bytes, |buffer, offset| {
                *bytes += buffer.len() as u64;
                file.read_exact_at(buffer, offset)
            })
        };
        let contents = match File::open(&path).and_then(read) {
            Ok(contents) => contents,
            // The relation is being dropped, or was.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            // The relation is being truncated: look again.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                self.waiting.push_back(part);
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let checksum = Some(crc32c(0, &contents));
        // A map for which the disk had no room is empty here. The next compute may have room for the stored one.
        let was_stored = known.is_some_and(|known| known.stamp.is_none() && known.checksum.is_some());
        if was_stored && stamp.is_some() && contents.is_empty() && self.deferred.table().maps_left_out() > 0 {
            return Ok(None);
        }
        // The file was written again with the same contents. Or the part was never uploaded, and has no free space to report.
        if known.map_or(contents.is_empty(), |known| known.checksum == checksum && stamp.is_some()) {
            if stamp.is_some() {
                self.known.insert(part, Known { stamp, checksum });
            }
            return Ok(None);
        }
        Ok(Some(ChangedMap { name: part.name(), contents, stamp }))
    }

    /// The first part of each map that PostgreSQL has opened, except those of unlogged relations: these start empty on a new disk.
    fn first_parts(&self) -> io::Result<Vec<MapPart>> {
        let mut parts = Vec::new();
        let mut directories = vec!["global".to_owned()];
        for entry in entries(&self.pgdata.join("base"), |_| true)? {
            directories.push(format!("base/{entry}"));
        }
        for directory in directories {
            let entries =
                entries(&self.pgdata.join(&directory), |name| name.ends_with("_fsm") || name.ends_with("_init"))?;
            let unlogged: BTreeSet<&str> = entries.iter().filter_map(|entry| entry.strip_suffix("_init")).collect();
            let is_kept = |entry: &&String| entry.strip_suffix("_fsm").is_some_and(|number| !unlogged.contains(number));
            let found =
                entries.iter().filter(is_kept).filter_map(|entry| MapPart::named(&format!("{directory}/{entry}")));
            parts.extend(found.filter(|part| part.number == 0 && !is_untouched(&self.deferred, *part)));
        }
        Ok(parts)
    }
}

fn is_untouched(deferred: &SharedDeferred, part: MapPart) -> bool {
    deferred.table().is_untouched(&key_in(part.relation, Fork::FreeSpaceMap, 0))
}

/// Every checkpoint writes this file.
const CONTROL: &str = "global/pg_control";

/// The wanted names in a directory; none if it does not exist (a dropped database) or is no directory.
fn entries(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<String>> {
    let found = match fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(Vec::new());
        }
        found => found?,
    };
    let mut names = Vec::new();
    for entry in found {
        // PostgreSQL's names are ASCII; other files do not belong to it.
        names.extend(entry?.file_name().into_string().ok().filter(|name| is_wanted(name)));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use vfs_abi::deferred::Deferred;

    use super::*;

    /// A map in which block 5 has free space of this `category`.
    fn map(category: u8) -> Vec<u8> {
        pgformat::expand_free_space(&compact(category))
    }

    fn compact(category: u8) -> [u8; 5] {
        [1, 11, 0, 2, category]
    }

    fn part(name: &str) -> MapPart {
        MapPart::named(name).expect("a map")
    }

    struct Directory(PathBuf);

    impl Directory {
        fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("lakebase-{name}-{}", std::process::id()));
            let _ = fs::remove_dir_all(&path);
            for directory in ["global", "base/1", "base/5"] {
                fs::create_dir_all(path.join(directory)).expect("created");
            }
            fs::write(path.join(CONTROL), "0").expect("written");
            Self(path)
        }

        fn write(&self, name: &str, contents: &[u8]) {
            fs::write(self.0.join(name), contents).expect("written");
        }

        /// The state after a start with these maps, none of which is opened yet.
        fn maps(&self, stored: &[(&str, u8)], useless: &[&str]) -> FreeSpaceMaps {
            let parts = stored.iter().map(|(name, category)| (part(name), crc32c(0, &compact(*category)))).collect();
            let files =
                FreeSpaceFiles { parts, useless: useless.iter().copied().map(part).collect(), ..Default::default() };
            let key = |name| key_in(part(name).relation, Fork::FreeSpaceMap, 0);
            let deferred: Vec<_> =
                stored.iter().map(|(name, _)| Deferred { key: key(*name), blocks: 3, map: &[] }).collect();
            let deferred = SharedDeferred::create(&deferred, 0).expect("memory");
            FreeSpaceMaps::after_cold_start(&self.0, &files, deferred, None).expect("read")
        }

        /// Simulates the first use of a stored map.
        fn open(&self, maps: &FreeSpaceMaps, name: &str, category: u8) {
            maps.deferred.make(&self.0, &key_in(part(name).relation, Fork::FreeSpaceMap, 0)).expect("created");
            self.write(name, &map(category));
        }

        /// Simulates a checkpoint, which changes `pg_control`. The file grows each time, since file systems may have coarse
        /// clocks.
        fn checkpoint(&self) {
            let mut control = fs::read(self.0.join(CONTROL)).expect("read");
            control.push(b'0');
            self.write(CONTROL, &control);
        }
    }

    impl Drop for Directory {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    /// Uploads all rounds that are left.
    fn upload_files(maps: &mut FreeSpaceMaps) -> Vec<(String, bool)> {
        let mut handed_in = Vec::new();
        while maps.has_waiting() {
            for map in maps.next_round().expect("read") {
                maps.mark_uploaded(&map);
                handed_in.push((map.name, !map.contents.is_empty()));
            }
        }
        handed_in.sort();
        handed_in
    }

    #[test]
    fn maps_follow_checkpoints_and_dropped_relations() {
        let pgdata = Directory::new("free-space-maps");
        // The second map is never opened, and so never handed in or removed.
        let mut maps = pgdata.maps(&[("base/5/1_fsm", 7), ("base/5/8_fsm", 7)], &[]);
        pgdata.open(&maps, "base/5/1_fsm", 7);
        pgdata.write("base/5/2_fsm", &map(8));
        pgdata.write("global/3_fsm", &map(9));
        pgdata.write("base/5/4_fsm", &map(0));
        pgdata.write("base/5/5_fsm", &map(9));
        pgdata.write("base/5/5_init", b"");
        pgdata.write("base/5/t2_6_fsm", &map(9));
        pgdata.write("base/5/7", &map(9));
        maps.scan_after_checkpoint().expect("read");
        assert_eq!(Vec::<(String, bool)>::new(), upload_files(&mut maps), "no checkpoint yet");

        pgdata.checkpoint();
        maps.scan_after_checkpoint().expect("read");
        let names =
            |names: &[(&str, bool)]| names.iter().map(|(name, is)| ((*name).to_owned(), *is)).collect::<Vec<_>>();
        assert_eq!(names(&[("base/5/2_fsm", true), ("global/3_fsm", true)]), upload_files(&mut maps));
        assert_eq!(names(&[]), upload_files(&mut maps));

        fs::remove_file(pgdata.0.join("base/5/1_fsm")).expect("removed");
        fs::remove_dir_all(pgdata.0.join("base/1")).expect("removed");
        pgdata.write("base/5/2_fsm", &map(88));
        pgdata.checkpoint();
        maps.scan_after_checkpoint().expect("read");
        assert_eq!(names(&[("base/5/1_fsm", false), ("base/5/2_fsm", true)]), upload_files(&mut maps));
        maps.scan().expect("read");
        assert_eq!(names(&[]), upload_files(&mut maps));

        maps.forget();
        maps.scan_after_checkpoint().expect("read");
        assert_eq!(
            names(&[("base/5/2_fsm", true), ("base/5/4_fsm", false), ("global/3_fsm", true)]),
            upload_files(&mut maps)
        );
    }

    #[test]
    fn useless_maps_are_removed_at_once() {
        let pgdata = Directory::new("free-space-useless");
        let mut maps = pgdata.maps(&[], &["base/5/9_fsm"]);
        assert_eq!(vec![("base/5/9_fsm".to_owned(), false)], upload_files(&mut maps));
    }

    /// Regression: the map of a table above 32 GiB was removed from the page service.
    #[test]
    fn only_the_changed_parts_of_a_long_map_are_handed_in() {
        let pgdata = Directory::new("free-space-long");
        let mut maps = pgdata.maps(&[], &[]);
        pgdata.write("base/5/2_fsm", &map(8));
        let file = fs::OpenOptions::new().write(true).open(pgdata.0.join("base/5/2_fsm")).expect("opened");
        let mut change = |page: u64, category: u8| {
            file.write_all_at(&map(category)[2 * 8192..], page * 8192).expect("written");
            file.set_len((page + 1) * 8192).expect("cut");
            maps.scan().expect("read");
            upload_files(&mut maps)
        };
        let parts = |parts: &[(&str, bool)]| -> Vec<_> {
            parts.iter().map(|(part, has_room)| (format!("base/5/{part}_fsm"), *has_room)).collect()
        };
        assert_eq!(parts(&[("2.2", true), ("2", true)]), change(2500, 9));
        assert_eq!(parts(&[("2.3", true)]), change(3500, 9));
        assert_eq!(parts(&[("2.1", true), ("2.2", false), ("2.3", false)]), change(1500, 9));
    }

    #[test]
    fn rounds_are_bounded_and_reach_every_map_despite_checkpoints() {
        let pgdata = Directory::new("free-space-rounds");
        let mut maps = pgdata.maps(&[], &[]);
        (1..=1000).for_each(|relation| pgdata.write(&format!("base/5/{relation}_fsm"), &map(8)));
        let mut seen = BTreeSet::new();
        for _ in 0..2 {
            maps.scan().expect("read");
            let round = maps.next_round().expect("read");
            assert!((500..1000).contains(&round.len()), "{}", round.len());
            seen.extend(round.into_iter().map(|map| map.name));
        }
        assert_eq!(1000, seen.len());
    }
}

//! A simulated disk. It keeps synced writes, and may lose or tear others, or flip bits.

use std::collections::BTreeMap;

use logstore::{Geometry, ReadFailed, SegmentReader};
use pgtypes::Lsn;

use crate::random::Random;

struct SegmentFile {
    /// The content that readers see.
    view: Vec<u8>,
    /// The content that surely survives a power loss.
    durable: Vec<u8>,
}

struct Unsynced {
    number: u64,
    segment: Lsn,
    offset: usize,
    bytes: Vec<u8>,
}

/// The disk of a safekeeper, with the files of its only log.
pub struct Disk {
    geometry: Geometry,
    segments: BTreeMap<Lsn, SegmentFile>,
    unsynced: Vec<Unsynced>,
    next_number: u64,
    /// The two copies of the control file. Each write is durable at once, but a crash during the write may tear it.
    pub controls: [Option<Vec<u8>>; 2],
    /// Complete segments that were removed and wait for reuse, with their former start and content.
    spares: Vec<(Lsn, Vec<u8>)>,
    rotted: Vec<Lsn>,
}

impl Disk {
    pub fn new(geometry: Geometry) -> Disk {
        Disk {
            geometry,
            segments: BTreeMap::new(),
            unsynced: Vec::new(),
            next_number: 0,
            controls: [None, None],
            spares: Vec::new(),
            rotted: Vec::new(),
        }
    }

    fn file_bytes(&self) -> usize {
        self.geometry.segment_bytes as usize + logstore::TRAILER_BYTES as usize
    }

    /// Creates a segment file: from a removed segment with another start, or filled with zeros.
    pub fn take_segment(&mut self, start: Lsn, zeroed: bool) {
        let spare = self.spares.iter().position(|(former, _)| *former != start && !zeroed);
        let view = match spare {
            Some(at) => self.spares.swap_remove(at).1,
            None => vec![0; self.file_bytes()],
        };
        self.segments.insert(start, SegmentFile { durable: view.clone(), view });
    }

    /// Removes a segment file durably. A complete one may be kept for reuse.
    pub fn remove_segment(&mut self, start: Lsn, complete: bool) {
        self.unsynced.retain(|write| write.segment != start);
        if let Some(file) = self.segments.remove(&start)
            && complete
            && self.spares.len() < 2
        {
            self.spares.push((start, file.view));
        }
    }

    /// Writes without a sync. Returns whether the file exists.
    pub fn write(&mut self, segment: Lsn, offset: u64, bytes: &[u8]) -> bool {
        let Some(file) = self.segments.get_mut(&segment) else { return false };
        let offset = offset as usize;
        file.view[offset..offset + bytes.len()].copy_from_slice(bytes);
        self.next_number += 1;
        self.unsynced.push(Unsynced { number: self.next_number, segment, offset, bytes: bytes.to_vec() });
        true
    }

    /// Writes durably, as with `O_DSYNC`. That makes only this write durable. Earlier unsynced writes lose the bytes that it
    /// overwrites. Returns whether the file exists.
    pub fn write_durably(&mut self, segment: Lsn, offset: u64, bytes: &[u8]) -> bool {
        let Some(file) = self.segments.get_mut(&segment) else { return false };
        let place = offset as usize..offset as usize + bytes.len();
        file.view[place.clone()].copy_from_slice(bytes);
        file.durable[place.clone()].copy_from_slice(bytes);
        for write in std::mem::take(&mut self.unsynced) {
            if write.segment != segment {
                self.unsynced.push(write);
                continue;
            }
            let Unsynced { number, offset, bytes, .. } = write;
            let end = offset + bytes.len();
            for (from, to) in [(offset, end.min(place.start)), (offset.max(place.end), end)] {
                if from < to {
                    let bytes = bytes[from - offset..to - offset].to_vec();
                    self.unsynced.push(Unsynced { number, segment, offset: from, bytes });
                }
            }
        }
        true
    }

    /// Number of the last write. A sync that begins now covers the writes up to this one.
    pub fn last_write(&self) -> u64 {
        self.next_number
    }

    /// Makes writes to the segments `first..=last` durable, up to the write number `up_to`.
    pub fn sync(&mut self, first: Lsn, last: Lsn, up_to: u64) {
        let segments = &mut self.segments;
        self.unsynced.retain(|write| {
            let covered = write.number <= up_to && first <= write.segment && write.segment <= last;
            if covered && let Some(file) = segments.get_mut(&write.segment) {
                file.durable[write.offset..write.offset + write.bytes.len()].copy_from_slice(&write.bytes);
            }
            !covered
        });
    }

    /// Loses power: of each unsynced write, every sector (512 or 4,096 bytes) is either kept or lost.
    pub fn lose_power(&mut self, random: &mut Random) {
        let sector = if random.chance(50) { 512 } else { 4096 };
        // Keep everything, nothing, or a part of the unsynced writes.
        let kept_per_cent = *random.pick(&[0, 0, 50, 50, 100]);
        for write in std::mem::take(&mut self.unsynced) {
            let Some(file) = self.segments.get_mut(&write.segment) else { continue };
            for (i, bytes) in write.bytes.chunks(sector).enumerate() {
                if random.chance(kept_per_cent) {
                    let at = write.offset + i * sector;
                    file.durable[at..at + bytes.len()].copy_from_slice(bytes);
                }
            }
        }
        for file in self.segments.values_mut() {
            file.view.copy_from_slice(&file.durable);
        }
    }

    /// Flips a random bit in a segment. Returns whether the segment exists.
    pub fn rot(&mut self, segment: Lsn, random: &mut Random) -> bool {
        let at = random.below(self.geometry.segment_bytes) as usize;
        let bit = 1 << random.below(8);
        let Some(file) = self.segments.get_mut(&segment) else { return false };
        file.view[at] ^= bit;
        file.durable[at] ^= bit;
        self.rotted.push(segment);
        true
    }

    /// Whether [`Disk::rot`] has ever hit this segment.
    pub fn has_rotted(&self, segment: Lsn) -> bool {
        self.rotted.contains(&segment)
    }

    /// Bytes of a segment file from `offset` on.
    pub fn bytes(&self, segment: Lsn, offset: u64, length: usize) -> Option<&[u8]> {
        self.segments.get(&segment)?.view.get(offset as usize..offset as usize + length)
    }
}

impl SegmentReader for Disk {
    fn starts(&mut self) -> Result<Vec<Lsn>, ReadFailed> {
        Ok(self.segments.keys().copied().collect())
    }

    fn read(&mut self, start: Lsn, offset: u64, buffer: &mut [u8]) -> Result<(), ReadFailed> {
        buffer.copy_from_slice(self.bytes(start, offset, buffer.len()).ok_or(ReadFailed)?);
        Ok(())
    }
}

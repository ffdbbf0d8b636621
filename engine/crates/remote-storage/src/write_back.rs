//! Writes large files to the disk piece by piece.
//!
//! A file that is synced only at its end sends all its bytes to the disk at once, and a commit on the same disk waits behind them.
//! Until then they are dirty pages, which count towards the memory of the process and cannot be dropped.

use std::{
    fs::File,
    io::{self, Read},
    os::unix::fs::FileExt,
};

/// A file is synced whenever it reaches a multiple of this. A volume of 125 MiB/s writes a piece in 32 ms.
const PIECE_BYTES: u64 = 4 << 20;

/// Writes all of `bytes` at `offset`, and syncs each piece that they complete. The rest needs a sync by the caller. Blocks.
///
/// # Errors
/// Those of the disk.
pub fn write_in_pieces(file: &File, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while let Some((piece, rest)) = bytes.split_at_checked((PIECE_BYTES - offset % PIECE_BYTES) as usize) {
        file.write_all_at(piece, offset)?;
        file.sync_data()?;
        (bytes, offset) = (rest, offset + piece.len() as u64);
    }
    file.write_all_at(bytes, offset)
}

/// Like [`write_in_pieces`], for a copy of `from`; returns its length.
pub(crate) fn copy_in_pieces(from: &File, mut to: &File) -> io::Result<u64> {
    let mut bytes = 0;
    loop {
        let copied = io::copy(&mut from.take(PIECE_BYTES), &mut to)?;
        bytes += copied;
        if copied < PIECE_BYTES {
            return Ok(bytes);
        }
        to.sync_data()?;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Bytes that this thread has removed from files while they were still dirty.
    fn cancelled_bytes() -> u64 {
        let counts = fs::read_to_string("/proc/thread-self/io").unwrap();
        counts.lines().find_map(|line| line.strip_prefix("cancelled_write_bytes: ")).unwrap().parse().unwrap()
    }

    #[test]
    fn at_most_one_piece_of_a_file_is_dirty() {
        let paths =
            ["written", "copied"].map(|name| std::env::temp_dir().join(format!("{name}-{}", std::process::id())));
        let [written, copied] = paths.each_ref().map(|path| File::create(path).unwrap());
        let bytes = b"thirteen byte".repeat(1 << 20);

        for (number, some) in (0..).zip(bytes.chunks(9_000_000)) {
            write_in_pieces(&written, some, number * 9_000_000).unwrap();
        }
        assert_eq!(bytes.len() as u64, copy_in_pieces(&File::open(&paths[0]).unwrap(), &copied).unwrap());

        for (path, file) in paths.iter().zip([written, copied]) {
            assert!(bytes == fs::read(path).unwrap());
            let before = cancelled_bytes();
            file.set_len(0).unwrap();
            let dirty_bytes = cancelled_bytes() - before;
            fs::remove_file(path).unwrap();
            assert!(dirty_bytes <= PIECE_BYTES, "{dirty_bytes} of {}", path.display());
        }
    }
}

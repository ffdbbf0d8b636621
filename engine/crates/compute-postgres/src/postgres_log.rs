//! Writes PostgreSQL's standard output and error to a file of limited size.
//!
//! PostgreSQL writes to a pipe, and a thread of the agent writes the file. Only that thread has the file open, so it can begin a
//! new one between two lines. While the agent is frozen, PostgreSQL waits once the pipe is full, as it waits for its commits
//! anyway. If the agent dies, the contents of the pipe are lost. Knows nothing about the lines themselves.

use std::{
    ffi::OsString,
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::OpenOptionsExt,
    },
    path::{Path, PathBuf},
    thread::{self, JoinHandle},
};

use crate::{descriptor::pipe, json_log::JsonLog};

/// Size at which `postgres.log` replaces `postgres.log.1`, so both together take at most twice as much. At ten lines a second it
/// is a day's log.
pub const LOG_BYTES_MAX: u64 = 64 << 20;

/// Size of the pipe: PostgreSQL waits when the thread is this far behind. The kernel allows this size to all users.
const PIPE_BYTES: i32 = 1 << 20;

const READ_BYTES: usize = 64 << 10;

/// Starts the thread that appends to the file at `path`. Returns the pipe for PostgreSQL. The thread ends when the last writer
/// closes it. `json` gets a copy of all bytes.
///
/// # Errors
/// The file cannot be opened, or the system has no descriptor or thread left.
pub fn start(path: &Path, bytes_max: u64, mut json: Option<JsonLog>) -> io::Result<(OwnedFd, JoinHandle<()>)> {
    let mut log = BoundedFile::open(path, bytes_max)?;
    let (read, write) = pipe()?;
    // SAFETY: no pointers. The kernel refuses if the user has many pipes; then the pipe is smaller.
    unsafe { libc::fcntl(write.as_raw_fd(), libc::F_SETPIPE_SZ, PIPE_BYTES) };
    let mut read = File::from(read);
    let copy = move || {
        let mut buffer = vec![0; READ_BYTES];
        let mut failed = false;
        loop {
            let count = match read.read(&mut buffer) {
                Ok(0) => return,
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return tracing::warn!(%error, "PostgreSQL's log cannot be read any more"),
            };
            if let Some(json) = &mut json {
                json.copy(&buffer[..count]);
            }
            // Drop lines that cannot be written: PostgreSQL must not wait because the disk of its log is full.
            let result = log.append(&buffer[..count]);
            if let Err(error) = &result
                && !failed
            {
                tracing::warn!(%error, path = %log.path.display(), "lines of PostgreSQL's log are lost");
            }
            failed = result.is_err();
        }
    };
    Ok((write, thread::Builder::new().name("postgres-log".into()).spawn(copy)?))
}

/// A file that is renamed when it has reached its size.
struct BoundedFile {
    path: PathBuf,
    /// New name of the full file.
    older: PathBuf,
    file: File,
    size: u64,
    bytes_max: u64,
}

impl BoundedFile {
    fn open(path: &Path, bytes_max: u64) -> io::Result<Self> {
        let mut older = OsString::from(path);
        older.push(".1");
        // Only the owner may read the log: with `log_statement`, it has values and passwords.
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        let size = file.metadata()?.len();
        Ok(Self { path: path.to_owned(), older: older.into(), file, size, bytes_max })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.size + bytes.len() as u64 <= self.bytes_max {
            return self.write(bytes);
        }
        // Begin the new file between two lines, or within a line that is as long as a whole file.
        let line_end = bytes.iter().position(|byte| *byte == b'\n').map(|at| at + 1);
        let cut = match line_end {
            None if self.size < 2 * self.bytes_max => return self.write(bytes),
            None => 0,
            Some(end) => end,
        };
        self.write(&bytes[..cut])?;
        fs::rename(&self.path, &self.older)?;
        *self = Self::open(&self.path, self.bytes_max)?;
        self.write(&bytes[cut..])
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.size += bytes.len() as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Two runs of PostgreSQL; the second one continues the file of the first. The newest lines are complete.
    #[test]
    fn newest_lines_are_kept_in_two_bounded_files() {
        // The file limit exceeds what one read returns. Otherwise a read without a line end could be as long as a file, and be
        // cut anywhere.
        const MAX: u64 = 2 * READ_BYTES as u64;
        const LINES: usize = 20_000;
        let directory = std::env::temp_dir().join(format!("lakebase-postgres-log-{}", std::process::id()));
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory).expect("created");
        let path = directory.join("postgres.log");
        for run in 0..2 {
            let (write, thread) = start(&path, MAX, None).expect("started");
            let mut write = File::from(write);
            // More lines than a pipe and one read can hold, so that the file is filled however late the reader is.
            for line in 0..LINES {
                writeln!(write, "run {run} line {line:05} of a log that grows").expect("written");
            }
            drop(write);
            thread.join().expect("ended");
        }
        let [older, newer] = ["postgres.log.1", "postgres.log"]
            .map(|name| fs::read_to_string(directory.join(name)).expect("a file of whole lines"));
        for file in [&older, &newer] {
            // One read may bring many more lines behind the one at which the file was full.
            assert!(file.len() as u64 <= MAX + READ_BYTES as u64 && file.ends_with('\n'));
        }
        let kept = older + &newer;
        let expected: Vec<String> = (0..2)
            .flat_map(|run| (0..LINES).map(move |line| format!("run {run} line {line:05} of a log that grows")))
            .collect();
        let kept: Vec<&str> = kept.lines().collect();
        assert_eq!(expected[expected.len() - kept.len()..], kept[..]);
        assert!(kept.len() < expected.len(), "the file never grew to its bound");
        assert_eq!(2, fs::read_dir(&directory).expect("listed").count());
        fs::remove_dir_all(directory).expect("removed");
    }

    #[test]
    fn line_without_an_end_is_bounded() {
        let directory = std::env::temp_dir().join(format!("lakebase-postgres-line-{}", std::process::id()));
        fs::create_dir_all(&directory).expect("created");
        let mut log = BoundedFile::open(&directory.join("log"), 1_000).expect("opened");
        for _ in 0..100 {
            log.append(&[b'x'; 100]).expect("written");
        }
        for name in ["log", "log.1"] {
            let found = fs::metadata(directory.join(name)).expect("there");
            assert!(found.len() <= 2_000, "{name}");
            assert_eq!(0, found.permissions().mode() & 0o077, "{name}: others may read it");
        }
        fs::remove_dir_all(directory).expect("removed");
    }
}

//! Has the dynamic loader put the library into PostgreSQL, and into the programs that PostgreSQL starts, wherever it lies.
//!
//! `LD_PRELOAD` is split at spaces and colons, `LD_LIBRARY_PATH` at colons and semicolons, and both expand `$` (ld.so(8)). Neither
//! has a way to quote.

use std::{
    env,
    fs::File,
    io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::OpenOptionsExt,
    },
    path::Path,
};

use crate::descriptor::owned;

/// Shell scripts reuse the descriptors with one digit.
const DESCRIPTOR_MIN: libc::c_int = 10;

/// What PostgreSQL needs in order to load the library.
#[derive(Default)]
pub(crate) struct Preload {
    pub(crate) environment: Vec<(String, String)>,
    /// The library's directory, which PostgreSQL must inherit if no variable can spell its path.
    pub(crate) directory: Option<OwnedFd>,
}

impl Preload {
    pub(crate) fn of(library: &Path) -> io::Result<Self> {
        let whole = library.to_string_lossy();
        let (Some(parent), Some(file), true) = (library.parent(), library.file_name(), whole.contains([' ', ':', '$']))
        else {
            return Ok(Self { environment: vec![prepended("LD_PRELOAD", &whole)], directory: None });
        };
        let (mut searched, mut directory) = (parent.display().to_string(), None);
        // The last resort, because a program that closes its descriptors starts its own children without the library.
        if searched.contains([':', ';', '$']) {
            let opened = File::options().read(true).custom_flags(libc::O_PATH).open(parent)?;
            // SAFETY: no pointers.
            let copy = owned(unsafe { libc::fcntl(opened.as_raw_fd(), libc::F_DUPFD_CLOEXEC, DESCRIPTOR_MIN) })?;
            (searched, directory) = (format!("/proc/self/fd/{}", copy.as_raw_fd()), Some(copy));
        }
        let environment =
            vec![prepended("LD_PRELOAD", &file.to_string_lossy()), prepended("LD_LIBRARY_PATH", &searched)];
        Ok(Self { environment, directory })
    }
}

/// A variable of this process, with one more entry at the front.
fn prepended(name: &str, entry: &str) -> (String, String) {
    match env::var(name) {
        Ok(others) if !others.is_empty() => (name.to_owned(), format!("{entry}:{others}")),
        _ => (name.to_owned(), entry.to_owned()),
    }
}

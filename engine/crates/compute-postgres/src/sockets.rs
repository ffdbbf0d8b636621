//! PostgreSQL's Unix sockets in a directory of any path.
//!
//! The address of a socket has 107 bytes, and libpq takes a comma for the end of a host. Such a directory is named relative to
//! PGDATA, the working directory of all processes of PostgreSQL. So sockets need no second place, which could be cleaned or left.

use std::{
    fs::File,
    io,
    os::{
        fd::AsRawFd,
        unix::{fs::OpenOptionsExt, net::UnixStream},
    },
    path::Path,
};

/// `sun_path` without its zero byte.
const PATH_BYTES_MAX: usize = 107;

/// The name by which a PostgreSQL that runs in `pgdata` can listen in `directory`.
///
/// # Errors
/// The path is too long, and the directory does not lie beside `pgdata`.
pub fn directory_name(directory: &Path, port: u16, pgdata: &Path) -> Result<String, String> {
    let fits = |name: &str| format!("{name}/.s.PGSQL.{port}").len() <= PATH_BYTES_MAX;
    let whole = directory.to_string_lossy().into_owned();
    let beside = directory.file_name().filter(|_| directory.parent() == pgdata.parent());
    match beside.map(|name| format!("../{}", name.display())) {
        Some(relative) if (!fits(&whole) || whole.contains(',')) && fits(&host(&relative)) => Ok(relative),
        _ if fits(&whole) => Ok(whole),
        _ => Err(format!("{whole} is too long for a Unix socket: choose a directory directly below data_dir")),
    }
}

/// libpq's host for a [`directory_name`], in a process of PostgreSQL. libpq would look up a relative path in DNS.
pub fn host(name: &str) -> String {
    Path::new("/proc/self/cwd").join(name).display().to_string()
}

/// Connects to a socket, however long its path is.
pub(crate) fn connect(socket: &Path) -> io::Result<UnixStream> {
    if socket.as_os_str().len() <= PATH_BYTES_MAX {
        return UnixStream::connect(socket);
    }
    let file = File::options().read(true).custom_flags(libc::O_PATH).open(socket)?;
    UnixStream::connect(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_path_that_cannot_be_used_becomes_relative() {
        let name =
            |data: &str, run: &str| directory_name(&Path::new(data).join(run), 5432, &Path::new(data).join("pgdata"));
        let longest = format!("/{}", "x".repeat(PATH_BYTES_MAX - "//run/.s.PGSQL.5432".len()));
        assert_eq!(Ok(format!("{longest}/run")), name(&longest, "run"));
        assert_eq!(Ok("../run".to_owned()), name(&format!("{longest}x"), "run"));
        assert_eq!(Ok("../run".to_owned()), name("/a,b", "run"));
        assert!(name(&longest, "deeper/run").is_err());
        assert_eq!(("/a/run", "/proc/self/cwd/../run"), (&*host("/a/run"), &*host("../run")));
    }
}

//! Runs a program to its end below `compute-init` (`isolation.rs`), so that no server that it starts outlives the caller.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::AsRawFd,
        unix::{net::UnixStream, process::CommandExt},
    },
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

pub use crate::isolation::InitSpec;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the program, with its output in `log`, and returns whether it has succeeded. `helper` is the program `lakebase`. Of this
/// process's environment, the program gets only `PATH`: the rest may have the keys of object storage.
///
/// # Errors
/// The program cannot be started, or `is_interrupted` has become true. All its processes have ended then, too.
pub fn run(helper: &Path, spec: &InitSpec, log: &File, is_interrupted: impl Fn() -> bool) -> io::Result<bool> {
    let (mut own_end, init_end) = UnixStream::pair()?;
    let json = serde_json::to_vec(spec).map_err(io::Error::other)?;
    let fd = init_end.as_raw_fd();
    let mut command = Command::new(helper);
    command.arg0("lakebase").args(["compute-init", &fd.to_string()]);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?);
    // SAFETY: the closure only calls fcntl, which is allowed between fork and exec.
    unsafe {
        command.pre_exec(move || match libc::fcntl(fd, libc::F_SETFD, 0) {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        });
    }
    let mut child = command.spawn()?;
    drop(init_end);
    let said = (|| {
        own_end.write_all(&[&(json.len() as u32).to_ne_bytes(), &json[..]].concat())?;
        own_end.set_read_timeout(Some(POLL_INTERVAL))?;
        let mut said = Vec::new();
        loop {
            match own_end.read_to_end(&mut said) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && !is_interrupted() => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(io::Error::other("interrupted")),
                result => return result.map(|_| String::from_utf8_lossy(&said).into_owned()),
            }
        }
    })();
    // At the end of its socket, `compute-init` kills all that still runs.
    drop(own_end);
    child.wait()?;
    let said = said?;
    match said.lines().find_map(|line| line.strip_prefix("failed ")) {
        Some(why) => Err(io::Error::other(why.to_owned())),
        None => Ok(said.lines().any(|line| line == "exit 0")),
    }
}

//! The system user that PostgreSQL runs as.

use std::{
    ffi::{CStr, CString},
    io,
};

use serde::{Deserialize, Serialize};

/// The system user that PostgreSQL runs as.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct User {
    /// Name, by which its supplementary groups are found.
    pub name: String,
    pub uid: u32,
    /// Id of the primary group.
    pub gid: u32,
}

/// The system user called `name`; `None` if it does not exist.
///
/// # Errors
/// The user database cannot be read.
pub fn find_user(name: &str) -> io::Result<Option<User>> {
    let c_name = CString::new(name)?;
    let mut buffer = vec![0 as libc::c_char; 16 << 10];
    // SAFETY: all-zero is valid for this struct of pointers and numbers.
    let mut entry: libc::passwd = unsafe { std::mem::zeroed() };
    let mut found = std::ptr::null_mut();
    // SAFETY: the buffer's length is given; all pointers are valid for the call.
    let error =
        unsafe { libc::getpwnam_r(c_name.as_ptr(), &raw mut entry, buffer.as_mut_ptr(), buffer.len(), &raw mut found) };
    match (error, found.is_null()) {
        (0, true) => Ok(None),
        (0, false) => {
            // SAFETY: the call succeeded, so the name points into `buffer`.
            let name = unsafe { CStr::from_ptr(entry.pw_name) }.to_string_lossy().into_owned();
            Ok(Some(User { name, uid: entry.pw_uid, gid: entry.pw_gid }))
        }
        (error, _) => Err(io::Error::from_raw_os_error(error)),
    }
}

/// The environment with which PostgreSQL's programs find a name for this process's user; empty if it has one. A user ID that a
/// Kubernetes cluster chose has none, so `libnss_wrapper`, which is in the engine's image, provides one from a file in `directory`.
///
/// # Errors
/// That file cannot be written.
pub fn name_own_user(directory: &std::path::Path) -> io::Result<Vec<(String, String)>> {
    // SAFETY: no pointers are passed, and the one that is returned is not followed.
    let (uid, gid, has_name) =
        unsafe { (libc::geteuid(), libc::getegid(), !libc::getpwuid(libc::geteuid()).is_null()) };
    if has_name {
        return Ok(Vec::new());
    }
    let passwd = directory.join("passwd");
    std::fs::write(&passwd, format!("lakebase:x:{uid}:{gid}::/nonexistent:/usr/sbin/nologin\n"))?;
    let others = std::env::var("LD_PRELOAD").unwrap_or_default();
    Ok(vec![
        ("LD_PRELOAD".to_owned(), format!("libnss_wrapper.so {others}")),
        ("NSS_WRAPPER_PASSWD".to_owned(), passwd.display().to_string()),
        ("NSS_WRAPPER_GROUP".to_owned(), "/etc/group".to_owned()),
    ])
}

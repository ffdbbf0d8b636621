//! Checks before PostgreSQL runs that this process belongs to the agent that prepared PGDATA, and refuses to start otherwise.
#![allow(unsafe_code, reason = "maps shared memory and calls the C library")]

use crate::{
    activity::Session,
    backend::Backend,
    detail::Errors,
    fd_table::{self, Entry},
    own_commit::OwnCommit,
    real,
    relation::Relations,
    sequences::Sequences,
    server::{Server, file_identity},
    shared_buffers::SharedBuffers,
    slots::Slots,
    wal_budget::WalBudget,
    wal_lock::WalLock,
};
use core::{
    ffi::{CStr, c_char, c_int, c_void},
    fmt,
    sync::atomic::{AtomicBool, AtomicI32, AtomicU32, AtomicU64, Ordering::Acquire, Ordering::Relaxed},
};
use std::{
    env,
    ffi::{CString, OsStr, OsString},
    fs, io,
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd},
        unix::ffi::{OsStrExt, OsStringExt},
    },
    path::Path,
};
use vfs_abi::{
    AREA_BYTES, Area, CHALLENGE, ENV_AGENT_FD, ENV_AREA, ENV_DOORBELL, ENV_GUARDED, ENV_HANDOVER, ENV_MAJOR,
    ENV_PGDATA, ENV_TRUST, LIBRARY_FILE, MAGIC, PROOF, ROLE_REPLICA, ROLE_WRITER, TRUST_FILE,
    blocks::{BlockMap, ENV_BLOCKS, ENV_BLOCKS_DOORBELL, HEADER_WORDS, Layout, LayoutFault},
    buffer_sample::BufferSample,
    deferred::{DeferredFiles, ENV_DEFERRED},
    majors::{SERVERS, ServerFacts},
    transit::Transit,
};

/// Why this server may not start. Each reason is one line for the operator.
#[derive(Debug)]
pub enum Refusal {
    MissingVariable(&'static str),
    BadVariable(&'static str, OsString),
    NotPostgres(&'static str),
    OtherMajor(u32),
    Descriptor(&'static str, c_int, io::Error),
    Area(io::Error),
    AreaSize(u64),
    Blocks(io::Error),
    BlocksSize { expected: u64, found: u64 },
    BlocksLayout(LayoutFault),
    Deferred(io::Error),
    Magic(u64),
    SegmentBytes(u64),
    Role(u32),
    DataDirectory(OsString),
    NoTrust(OsString, io::Error),
    Trust { expected: String, found: String },
    AgentGone,
    Fenced,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MissingVariable(name) => write!(f, "{name} is not set: no compute agent started this server"),
            Self::BadVariable(name, value) => write!(f, "{name} has the bad value {value:?}"),
            Self::NotPostgres(symbol) => write!(f, "this PostgreSQL does not export {symbol}"),
            Self::OtherMajor(major) => write!(f, "this PostgreSQL does not number its processes as {major} does"),
            Self::Descriptor(name, fd, error) => write!(f, "{name} names descriptor {fd}, which is not open: {error}"),
            Self::Area(error) => write!(f, "cannot map the area of the compute agent: {error}"),
            Self::AreaSize(bytes) => write!(f, "the area has {bytes} bytes instead of {AREA_BYTES}"),
            Self::Blocks(error) => write!(f, "cannot map the block map of the compute agent: {error}"),
            Self::BlocksSize { expected, found } => {
                write!(f, "the block map has {found} bytes instead of the {expected} of its header")
            }
            Self::Deferred(error) => write!(f, "cannot map the deferred files of the compute agent: {error}"),
            Self::BlocksLayout(fault) => fault.fmt(f),
            Self::Magic(found) => write!(
                f,
                "the area has the magic number {found:#018x} instead of {MAGIC:#018x}: \
                 the compute agent is of another version"
            ),
            Self::SegmentBytes(bytes) => write!(f, "the area names an impossible WAL segment size of {bytes} bytes"),
            Self::Role(role) => write!(f, "the area names the unknown role {role}"),
            Self::DataDirectory(path) => write!(f, "there is no data directory {path:?}"),
            Self::NoTrust(path, error) => {
                write!(f, "cannot read {path:?}, which names the writer that PGDATA belongs to: {error}")
            }
            Self::Trust { expected, found } => {
                write!(f, "PGDATA belongs to {found:?}, but the compute agent is {expected:?}")
            }
            Self::AgentGone => f.write_str("the compute agent is gone"),
            Self::Fenced => f.write_str("this writer is fenced"),
        }
    }
}

/// Whether this program is the PostgreSQL server: only that exports this function. Shells and wrappers on the way to it keep
/// their environment and pass it on.
pub fn is_postgres_server() -> bool {
    symbol(c"PostmasterMain").is_some()
}

/// Checks that this server belongs to a valid agent. Removes the library's variables from the environment and returns the state
/// for the hooks.
pub fn establish() -> Result<Server, Refusal> {
    let enable_fsync = symbol(c"enableFsync").ok_or(Refusal::NotPostgres("enableFsync"))?;
    let wal_segment_size = symbol(c"wal_segment_size").ok_or(Refusal::NotPostgres("wal_segment_size"))?;
    let backend_type = symbol(c"MyBackendType").ok_or(Refusal::NotPostgres("MyBackendType"))?;
    // SAFETY: variables of the main program, which is never unloaded: `bool enableFsync` (xlog.c, as 0 or 1 in one
    // byte), `int wal_segment_size` and the enum `MyBackendType`. PostgreSQL is single-threaded.
    let (enable_fsync, wal_segment_size, backend_type) = unsafe {
        (
            AtomicBool::from_ptr(enable_fsync.cast()),
            AtomicI32::from_ptr(wal_segment_size.cast()),
            AtomicI32::from_ptr(backend_type.cast()),
        )
    };

    let required = |name| symbol(name).ok_or_else(|| Refusal::NotPostgres(name_of(name)));
    let (errors, session) = (Errors::find(required)?, Session::find(required)?);

    let area = variable(ENV_AREA)?;
    let pgdata = variable(ENV_PGDATA)?;
    let trust = variable(ENV_TRUST)?;
    let doorbell = descriptor(ENV_DOORBELL)?;
    let agent = descriptor(ENV_AGENT_FD)?;
    let facts = facts_of(variable(ENV_MAJOR)?, required(c"GetBackendTypeDesc")?)?;
    let io_method = facts.has_asynchronous_io.then(|| required(c"io_method")).transpose()?;
    // SAFETY: an `int` of the main program (aio.h).
    let io_method = io_method.map(|method| unsafe { AtomicI32::from_ptr(method.cast()) });

    let area = map_area(&area)?;
    let (relations, buffers) = match env::var_os(ENV_BLOCKS) {
        None => (None, None),
        Some(_) => {
            let (map, sample, transit) = map_blocks(&variable(ENV_BLOCKS)?)?;
            let doorbell = descriptor(ENV_BLOCKS_DOORBELL)?;
            fd_table::set(doorbell, Entry::Own);
            let deferred = env::var_os(ENV_DEFERRED).map(|_| map_deferred(&variable(ENV_DEFERRED)?)).transpose()?;
            let backend = Backend::find(facts, required)?;
            let buffers = sample.map(|sample| SharedBuffers::find(required, sample)).transpose()?;
            (
                Some(Relations {
                    map,
                    transit,
                    deferred,
                    doorbell,
                    backend,
                    unlogged_below: area.segment_bytes.load(Relaxed),
                }),
                buffers,
            )
        }
    };
    let slots = relations.as_ref().map(|_| Slots::find(required)).transpose()?;
    let sequences = relations.as_ref().map(|_| Sequences::find(required)).transpose()?;
    let pgdata = absolute_directory(pgdata)?;
    let pgdata_identity = CString::new(pgdata.as_bytes())
        .ok()
        .and_then(|path| file_identity(&path))
        .ok_or_else(|| Refusal::DataDirectory(pgdata.clone()))?;
    let pgdata_name = fs::canonicalize(&pgdata).map_err(|_| Refusal::DataDirectory(pgdata.clone()))?.into_os_string();
    compare_trust(&pgdata, &trust)?;

    // The postmaster must die with the thread that started it, also if a wrapper started it. The launcher has asked the kernel
    // for that, too, but a change of the user would have cleared the request (prctl(2)).
    // SAFETY: integer arguments only.
    unsafe { real::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as u64, 0, 0, 0) };

    let server = Server {
        facts,
        area,
        doorbell,
        agent,
        relations,
        slots,
        sequences,
        wal_budget: WalBudget::find(required)?,
        wal_lock: WalLock::find(required)?,
        own_commit: OwnCommit::find(required)?,
        buffers,
        pgdata: Box::leak(pgdata.into_vec().into_boxed_slice()),
        pgdata_name: Box::leak(pgdata_name.into_vec().into_boxed_slice()),
        pgdata_identity,
        handover: env::var_os(ENV_HANDOVER).map(|path| &*Box::leak(path.into_vec().into_boxed_slice())),
        postmaster: std::process::id(),
        enable_fsync,
        io_method,
        wal_segment_size,
        backend_type,
        errors,
        session,
    };
    // Check this after setting the death signal: an agent that died earlier is found here.
    if !server.agent_lives() {
        return Err(Refusal::AgentGone);
    }
    if area.is_fenced() {
        return Err(Refusal::Fenced);
    }
    fd_table::set(doorbell, Entry::Own);
    fd_table::set(agent, Entry::Own);
    clean_environment(server.relations.as_ref().map(|_| server.pgdata_name));
    Ok(server)
}

/// The facts of the major that the agent has named, once the server's `GetBackendTypeDesc` has confirmed its kinds of processes.
/// The program may have been replaced since the agent asked for its version.
fn facts_of(named: OsString, describe: *mut c_void) -> Result<&'static ServerFacts, Refusal> {
    let major = named.to_str().and_then(|text| text.parse().ok());
    let facts =
        SERVERS.iter().find(|facts| Some(facts.major) == major).ok_or(Refusal::BadVariable(ENV_MAJOR, named))?;
    let kinds =
        [(facts.checkpointer, c"checkpointer"), (facts.startup, c"startup"), (facts.wal_receiver, c"walreceiver")];
    // SAFETY: the function has this type in every major (miscadmin.h), needs no initialised server, and returns a constant text.
    let is_confirmed = unsafe {
        let describe = core::mem::transmute::<*mut c_void, unsafe extern "C" fn(c_int) -> *const c_char>(describe);
        kinds.iter().all(|(kind, name)| CStr::from_ptr(describe(*kind)) == *name)
    };
    if is_confirmed { Ok(facts) } else { Err(Refusal::OtherMajor(facts.major)) }
}

/// Replaces the challenge that the agent has put among PostgreSQL's arguments by the proof. Without this library PostgreSQL would
/// refuse the challenge and end.
///
/// The argument is overwritten in place: PostgreSQL writes the titles of its processes over its arguments, as far as these lie
/// one behind the other (`save_ps_display_args`, ps_status.c).
///
/// # Safety
/// `arguments` has `count` pointers to C strings, which nothing else uses meanwhile.
pub unsafe fn answer_challenge(count: c_int, arguments: *const *mut c_char) {
    for index in 0..usize::try_from(count).unwrap_or(0) {
        // SAFETY: promised by the caller; both texts have the same length.
        unsafe {
            let argument = *arguments.add(index);
            if CStr::from_ptr(argument).to_bytes() == CHALLENGE.as_bytes() {
                core::ptr::copy_nonoverlapping(PROOF.as_ptr().cast(), argument, PROOF.len());
            }
        }
    }
}

pub fn symbol(name: &CStr) -> Option<*mut c_void> {
    // SAFETY: a C string; RTLD_DEFAULT searches the main program first.
    let address = unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) };
    (!address.is_null()).then_some(address)
}

/// The value of a variable, as a copy: PostgreSQL overwrites the original environment for `ps` (`save_ps_display_args`).
fn variable(name: &'static str) -> Result<OsString, Refusal> {
    env::var_os(name).filter(|value| !value.is_empty()).ok_or(Refusal::MissingVariable(name))
}

/// An inherited descriptor, made close-on-exec: programs that PostgreSQL starts (archive commands, COPY PROGRAM) must not inherit
/// it.
fn descriptor(name: &'static str) -> Result<c_int, Refusal> {
    let value = variable(name)?;
    let fd: c_int = value
        .to_str()
        .and_then(|text| text.parse().ok())
        .filter(|fd| *fd > libc::STDERR_FILENO && fd_table::can_track(*fd))
        .ok_or(Refusal::BadVariable(name, value))?;
    // SAFETY: integer arguments; a number that is not open is refused by the kernel.
    if unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) } != 0 {
        return Err(Refusal::Descriptor(name, fd, io::Error::last_os_error()));
    }
    Ok(fd)
}

/// Opens a file of shared memory. `value`, that of the variable `name`, is a path or the number of an inherited descriptor.
fn shared_file(name: &'static str, value: &OsString, fault: fn(io::Error) -> Refusal) -> Result<fs::File, Refusal> {
    if value.as_bytes()[0] == b'/' {
        return fs::File::options().read(true).write(true).open(value).map_err(fault);
    }
    // SAFETY: the agent made the descriptor for this library; nothing else in this process uses it, and it is closed once mapped.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor(name)?) }.into())
}

/// Maps the first `bytes` of a file, for the life of the process.
fn map_shared(file: &fs::File, bytes: usize) -> io::Result<*mut c_void> {
    // SAFETY: a new shared mapping; nothing is replaced.
    let address = unsafe {
        libc::mmap(
            core::ptr::null_mut(),
            bytes,
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_SHARED,
            file.as_raw_fd(),
            0,
        )
    };
    if address == libc::MAP_FAILED { Err(io::Error::last_os_error()) } else { Ok(address) }
}

/// Maps the block map, and the two parts behind it. An older agent, which may still run after an upgrade of the files, lacks them.
fn map_blocks(
    value: &OsString,
) -> Result<(BlockMap<'static>, Option<&'static BufferSample>, Option<&'static Transit>), Refusal> {
    let file = shared_file(ENV_BLOCKS, value, Refusal::Blocks)?;
    let found = file.metadata().map_err(Refusal::Blocks)?.len();
    let header_bytes = HEADER_WORDS * size_of::<AtomicU64>();
    let bytes = usize::try_from(found).ok().filter(|bytes| *bytes >= header_bytes);
    let bytes = bytes.ok_or(Refusal::BlocksSize { expected: header_bytes as u64, found })?;
    let address = map_shared(&file, bytes).map_err(Refusal::Blocks)?;
    // A core dump would read the whole region, and so allocate memory for pages that were never touched. A refusal of this advice
    // is ignored: it only makes dumps larger.
    // SAFETY: the mapping that was just made.
    unsafe { libc::madvise(address, bytes, libc::MADV_DONTDUMP) };
    // SAFETY: page-aligned, mapped for at least this length, never unmapped; all bit patterns of atomics are valid.
    let header = unsafe { core::slice::from_raw_parts(address.cast::<AtomicU64>(), HEADER_WORDS) };
    let layout = Layout::read(header).map_err(Refusal::BlocksLayout)?;
    let sample_end = layout.region_bytes() + size_of::<BufferSample>() as u64;
    let has_transit = sample_end + size_of::<Transit>() as u64 == found;
    let has_sample = sample_end == found || has_transit;
    if layout.region_bytes() != found && !has_sample {
        return Err(Refusal::BlocksSize { expected: layout.region_bytes(), found });
    }
    // SAFETY: as above; the two slices lie side by side within the region, as was just compared.
    let (wide, narrow) = unsafe {
        let wide = address.cast::<AtomicU64>();
        let narrow = wide.add(layout.wide_words()).cast::<AtomicU32>();
        (
            core::slice::from_raw_parts(wide, layout.wide_words()),
            core::slice::from_raw_parts(narrow, layout.narrow_words()),
        )
    };
    // SAFETY: as above; the sample has words of 32 bits and lies within the mapping.
    let sample = has_sample.then(|| unsafe { &*address.byte_add(layout.region_bytes() as usize).cast() });
    // SAFETY: as for the sample.
    let transit = has_transit.then(|| unsafe { &*address.byte_add(sample_end as usize).cast() });
    Ok((BlockMap::from_raw(layout, wide, narrow), sample, transit))
}

fn map_deferred(value: &OsString) -> Result<DeferredFiles<'static>, Refusal> {
    let file = shared_file(ENV_DEFERRED, value, Refusal::Deferred)?;
    let bytes = file.metadata().map_err(Refusal::Deferred)?.len() as usize;
    let address = map_shared(&file, bytes).map_err(Refusal::Deferred)?;
    // SAFETY: a mapping that is not empty has a whole page.
    let words = DeferredFiles::words_by(unsafe { address.cast::<[u32; 2]>().read() });
    let words = words.filter(|words| words * size_of::<u32>() <= bytes);
    let words = words.ok_or_else(|| Refusal::Deferred(io::ErrorKind::InvalidData.into()))?;
    let maps_at = words * size_of::<u32>();
    // SAFETY: both lie within the mapping, which is never unmapped. The words are atomics, and nothing changes the maps.
    Ok(unsafe {
        let maps = core::slice::from_raw_parts(address.byte_add(maps_at).cast(), bytes - maps_at);
        DeferredFiles::from_raw(core::slice::from_raw_parts(address.cast(), words), maps)
    })
}

/// A symbol's name as text for a message.
fn name_of(name: &'static CStr) -> &'static str {
    name.to_str().unwrap_or("a symbol")
}

fn map_area(value: &OsString) -> Result<&'static Area, Refusal> {
    let file = shared_file(ENV_AREA, value, Refusal::Area)?;
    let bytes = file.metadata().map_err(Refusal::Area)?.len();
    if bytes != AREA_BYTES as u64 {
        return Err(Refusal::AreaSize(bytes));
    }
    let address = map_shared(&file, AREA_BYTES).map_err(Refusal::Area)?;
    // SAFETY: page-aligned, AREA_BYTES >= size_of::<Area>() (asserted there), never unmapped; every word is an atomic,
    // for which all bit patterns are valid.
    let area = unsafe { &*address.cast::<Area>() };

    let magic = area.magic.load(Acquire);
    if magic != MAGIC {
        return Err(Refusal::Magic(magic));
    }
    let segment_bytes = area.segment_bytes.load(Relaxed);
    if !segment_bytes.is_power_of_two() || !(1 << 20..=1 << 30).contains(&segment_bytes) {
        return Err(Refusal::SegmentBytes(segment_bytes));
    }
    match area.role.load(Relaxed) {
        ROLE_REPLICA | ROLE_WRITER => Ok(area),
        role => Err(Refusal::Role(role)),
    }
}

fn absolute_directory(path: OsString) -> Result<OsString, Refusal> {
    let mut bytes = path.as_bytes();
    while bytes.len() > 1 && bytes.ends_with(b"/") {
        bytes = &bytes[..bytes.len() - 1];
    }
    if bytes.len() < 2 || bytes[0] != b'/' {
        return Err(Refusal::BadVariable(ENV_PGDATA, path));
    }
    Ok(OsString::from_vec(bytes.to_vec()))
}

fn compare_trust(pgdata: &OsString, trust: &OsString) -> Result<(), Refusal> {
    let path = Path::new(pgdata).join(TRUST_FILE);
    let found = fs::read(&path).map_err(|error| Refusal::NoTrust(path.into_os_string(), error))?;
    let found = found.strip_suffix(b"\n").unwrap_or(&found);
    if found != trust.as_bytes() {
        let text = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(200)]).into_owned();
        return Err(Refusal::Trust { expected: text(trust.as_bytes()), found: text(found) });
    }
    Ok(())
}

/// Removes the library's variables from the environment of the programs that PostgreSQL starts. They keep the library itself only
/// if it has to guard relation files of which parts are missing: those below `guarded`.
fn clean_environment(guarded: Option<&[u8]>) {
    // SAFETY: the constructor runs before `main`, when the process has one thread.
    unsafe {
        let ours = [
            ENV_AREA,
            ENV_PGDATA,
            ENV_TRUST,
            ENV_DOORBELL,
            ENV_AGENT_FD,
            ENV_BLOCKS,
            ENV_BLOCKS_DOORBELL,
            ENV_DEFERRED,
            ENV_HANDOVER,
            ENV_MAJOR,
        ];
        for name in ours {
            env::remove_var(name);
        }
        if let Some(pgdata) = guarded {
            return env::set_var(ENV_GUARDED, OsStr::from_bytes(pgdata));
        }
        if let Some(list) = env::var_os("LD_PRELOAD") {
            match without_library(list.as_bytes()) {
                Some(rest) => env::set_var("LD_PRELOAD", OsString::from_vec(rest)),
                None => env::remove_var("LD_PRELOAD"),
            }
        }
    }
}

/// `LD_PRELOAD` (separated by colons or spaces, ld.so(8)) without this library; `None` when nothing is left.
fn without_library(list: &[u8]) -> Option<Vec<u8>> {
    let ours = |entry: &&[u8]| entry.rsplit(|byte| *byte == b'/').next() == Some(LIBRARY_FILE.as_bytes());
    let rest: Vec<&[u8]> =
        list.split(|byte| matches!(byte, b':' | b' ')).filter(|entry| !entry.is_empty() && !ours(entry)).collect();
    (!rest.is_empty()).then(|| rest.join(&b':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_entry_is_removed_from_the_preload_list() {
        let table: [(&str, Option<&str>); 6] = [
            ("/x/liblakebase_vfs.so", None),
            ("liblakebase_vfs.so", None),
            ("/a/libjemalloc.so:/x/liblakebase_vfs.so", Some("/a/libjemalloc.so")),
            ("/x/liblakebase_vfs.so /a/b.so  /c.so", Some("/a/b.so:/c.so")),
            ("/a/notliblakebase_vfs.so", Some("/a/notliblakebase_vfs.so")),
            ("", None),
        ];
        for (list, expected) in table {
            let expected = expected.map(|text| text.as_bytes().to_vec());
            assert_eq!(expected, without_library(list.as_bytes()), "{list}");
        }
    }

    #[test]
    fn data_directory_must_be_absolute() {
        let normal =
            |text: &str| absolute_directory(OsString::from(text)).ok().and_then(|path| path.into_string().ok());
        assert_eq!(Some("/a/b".to_owned()), normal("/a/b//"));
        assert_eq!(None, normal("a/b"));
        assert_eq!(None, normal("/"));
        assert_eq!(None, normal(""));
    }
}

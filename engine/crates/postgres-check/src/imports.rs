//! Finds calls in PostgreSQL's program by which WAL or answers could leave without passing the virtual disk.
//!
//! `xtask hooks` demands a decision about every call that looks like I/O. That suits the builds that Lakebase ships, but other
//! builds import harmless calls of their own. So only these are refused here.

use pgtypes::PgMajor;

use crate::CheckError;

/// Beginnings of names. `vfs/calls.txt` has them as `absent`; liburing makes its system calls without the C library.
const BYPASSING: &[&str] = &["aio_fsync", "aio_write", "lio_listio", "io_uring_", "io_submit", "sendmmsg", "sendmsg"];

/// The header of a binary `COPY` with one value: signature, flags, extension, number of fields, length.
const COPY_HEADER_BYTES: usize = 11 + 4 + 4 + 2 + 4;
/// `SHT_DYNSYM`, and the sizes of `Elf64_Shdr` and `Elf64_Sym` (`elf(5)`).
const DYNAMIC_SYMBOLS: usize = 11;
const SECTION_BYTES: usize = 64;
const SYMBOL_BYTES: usize = 24;

/// `copied`: the running program, as the workload has written it. The installed `postgres` may be a script that starts it.
pub(crate) fn check(copied: &[u8], major: PgMajor) -> Result<(), CheckError> {
    let names = copied.get(COPY_HEADER_BYTES..).and_then(imports).filter(|names| !names.is_empty());
    let names = names.ok_or_else(|| CheckError::Differs("it is no dynamically linked 64-bit program".to_owned()))?;
    // From 18 on PostgreSQL uses liburing only with `io_method = io_uring`, with which the library lets no server run.
    let is_switched_off = |name: &&str| major >= PgMajor::V18 && name.starts_with("io_uring_");
    match names
        .into_iter()
        .filter(|name| !is_switched_off(name))
        .find(|name| BYPASSING.iter().any(|start| name.starts_with(start)))
    {
        Some(name) => Err(CheckError::Differs(format!("it imports {name}, which would bypass Lakebase's library"))),
        None => Ok(()),
    }
}

/// The undefined dynamic symbols of a little-endian ELF file; `None` for other bytes.
fn imports(file: &[u8]) -> Option<Vec<&str>> {
    let number = |bytes: &[u8], offset: usize, length: usize| {
        Some(bytes.get(offset..offset + length)?.iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
    };
    file.strip_prefix(b"\x7fELF\x02\x01")?;
    let sections =
        file.get(number(file, 0x28, 8)?..)?.as_chunks::<SECTION_BYTES>().0.iter().take(number(file, 0x3C, 2)?);
    let contents = |section: &[u8]| file.get(number(section, 0x18, 8)?..)?.get(..number(section, 0x20, 8)?);
    let symbols = sections.clone().find(|section| number(*section, 4, 4) == Some(DYNAMIC_SYMBOLS))?;
    let names = contents(sections.clone().nth(number(symbols, 0x28, 4)?)?)?;
    let undefined =
        contents(symbols)?.as_chunks::<SYMBOL_BYTES>().0.iter().filter(|symbol| number(*symbol, 6, 2) == Some(0));
    let name = |symbol: &[u8; SYMBOL_BYTES]| {
        std::ffi::CStr::from_bytes_until_nul(names.get(number(symbol, 0, 4)?..)?).ok()?.to_str().ok()
    };
    undefined.map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This test's own program stands for PostgreSQL's, with the name of one import changed.
    #[test]
    fn call_that_bypasses_the_library_is_named() {
        let mut copied = [&[0; COPY_HEADER_BYTES][..], &std::fs::read("/proc/self/exe").unwrap()].concat();
        let names = imports(&copied[COPY_HEADER_BYTES..]).unwrap();
        let offset = |name: &&str| name.as_ptr().addr() - copied.as_ptr().addr();
        let others = names.iter().filter(|name| BYPASSING.iter().any(|start| name.starts_with(start)));
        let others: Vec<usize> = others.map(offset).collect();
        let changed = names.iter().find(|name| **name == "pthread_create").map(offset).unwrap();
        for offset in others {
            copied[offset] = b'x';
        }
        let check = |copied: &[u8]| check(copied, PgMajor::V17);
        assert!(check(&copied).is_ok());

        copied[changed..][..14].copy_from_slice(b"io_uring_enter");

        assert!(check(&copied).unwrap_err().to_string().contains("imports io_uring_enter"));
        assert!(check(&copied[..4000]).is_err() && check(b"").is_err());
    }
}

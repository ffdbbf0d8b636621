//! Reads what the dynamic loader reads of a 64-bit little-endian ELF file, and writes a library that only needs others (`elf(5)`).

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use crate::tree::about;

const MAGIC: &[u8] = b"\x7fELF\x02\x01";
const HEADER_BYTES: usize = 64;
const SEGMENT_BYTES: usize = 56;
const SYMBOL_BYTES: usize = 24;
const DYNAMIC_ENTRY_BYTES: usize = 16;
/// Bounds a text and the dynamic section. A longer one is cut off.
const PART_BYTES_MAX: usize = 16 << 10;
/// The largest pages of arm64.
const PAGE_BYTES: usize = 64 << 10;

const PT_LOAD: usize = 1;
const PT_DYNAMIC: usize = 2;
const PT_INTERP: usize = 3;
const PT_GNU_STACK: usize = 0x6474_e551;
const PF_READ_WRITE: usize = 6;
const DT_NULL: usize = 0;
const DT_NEEDED: usize = 1;
const DT_HASH: usize = 4;
const DT_STRTAB: usize = 5;
const DT_SYMTAB: usize = 6;
const DT_STRSZ: usize = 10;
const DT_SYMENT: usize = 11;
const DT_RPATH: usize = 15;
const DT_RUNPATH: usize = 29;

/// A dynamically linked program or library.
pub(crate) struct Elf {
    header: Vec<u8>,
    /// A program's dynamic loader.
    pub(crate) loader: Option<PathBuf>,
    pub(crate) needed: Vec<String>,
    /// RPATH or RUNPATH.
    pub(crate) search_path: Vec<PathBuf>,
}

impl Elf {
    /// `None` for a directory, or a file of another kind.
    pub(crate) fn read(path: &Path) -> io::Result<Option<Elf>> {
        if !path.is_file() {
            return Ok(None);
        }
        Ok(Elf::parse(&File::open(path).map_err(about(path))?))
    }

    fn parse(file: &File) -> Option<Elf> {
        let part = |offset: usize| {
            let mut bytes = vec![0; PART_BYTES_MAX];
            let length = file.read_at(&mut bytes, offset as u64).ok()?;
            bytes.truncate(length);
            Some(bytes)
        };
        let text = |offset| Some(std::ffi::CStr::from_bytes_until_nul(&part(offset)?).ok()?.to_str().ok()?.to_owned());
        let header = part(0)?.get(..HEADER_BYTES).filter(|header| header.starts_with(MAGIC))?.to_vec();
        let table = part(number(&header[32..40]))?;
        let segments = table.as_chunks::<SEGMENT_BYTES>().0.iter().take(number(&header[56..58]));
        let of_kind = |kind| segments.clone().filter(move |segment| number(&segment[..4]) == kind);
        let offset = |segment: &[u8]| number(&segment[8..16]);
        let dynamic = part(offset(of_kind(PT_DYNAMIC).next()?))?;
        let entries =
            dynamic.as_chunks::<DYNAMIC_ENTRY_BYTES>().0.iter().map(|entry| (number(&entry[..8]), number(&entry[8..])));
        let entries = entries.take_while(|(tag, _)| *tag != DT_NULL);
        let values = |wanted| entries.clone().filter(move |(tag, _)| *tag == wanted).map(|(_, value)| value);
        let address = values(DT_STRTAB).next()?;
        let texts_offset = of_kind(PT_LOAD).find_map(|segment| {
            let within = address.checked_sub(number(&segment[16..24]))?;
            offset(segment).checked_add(within).filter(|_| within < number(&segment[32..40]))
        })?;
        let texts = |tag| values(tag).map(|value| text(texts_offset.checked_add(value)?)).collect::<Option<Vec<_>>>();
        let paths = [texts(DT_RPATH)?, texts(DT_RUNPATH)?].concat().join(":").replace("${ORIGIN}", "$ORIGIN");
        Some(Elf {
            loader: of_kind(PT_INTERP).next().and_then(|segment| text(offset(segment))).map(PathBuf::from),
            needed: texts(DT_NEEDED)?,
            search_path: paths.split(':').filter(|path| !path.is_empty()).map(PathBuf::from).collect(),
            header,
        })
    }

    /// A library for the same machine as this one, without code or symbols, that needs these libraries and has this RPATH.
    ///
    /// The file is one segment at address 0: header, program headers, a null symbol, an empty hash table, the dynamic section,
    /// and its texts.
    pub(crate) fn stub(&self, needed: &[String], search_path: &str) -> Vec<u8> {
        let mut texts = vec![0];
        let mut entries = Vec::new();
        for (tag, text) in needed.iter().map(|name| (DT_NEEDED, &**name)).chain([(DT_RPATH, search_path)]) {
            entries.push([tag, texts.len()]);
            texts.extend(text.bytes().chain([0]));
        }
        let symbols = HEADER_BYTES + 3 * SEGMENT_BYTES;
        let hash = symbols + SYMBOL_BYTES;
        // Two 32-bit numbers in each word: one bucket and one chain, both empty.
        let hash_table = [1 | 1 << 32, 0];
        let dynamic = hash + size_of_val(&hash_table);
        let dynamic_bytes = (entries.len() + 6) * DYNAMIC_ENTRY_BYTES;
        entries.extend([[DT_HASH, hash], [DT_SYMTAB, symbols], [DT_SYMENT, SYMBOL_BYTES]]);
        entries.extend([[DT_STRTAB, dynamic + dynamic_bytes], [DT_STRSZ, texts.len()], [DT_NULL, 0]]);
        // Writable, because glibc relocates the dynamic section in place.
        let segment = |kind: usize, at, bytes, align| [kind | PF_READ_WRITE << 32, at, at, at, bytes, bytes, align];
        let segments = [
            segment(PT_LOAD, 0, dynamic + dynamic_bytes + texts.len(), PAGE_BYTES),
            segment(PT_DYNAMIC, dynamic, dynamic_bytes, 8),
            // Without this one, glibc would want an executable stack.
            segment(PT_GNU_STACK, 0, 0, 16),
        ];
        let mut header = self.header.clone();
        // No entry point and no sections; the program headers follow at once.
        header[24..48].fill(0);
        header[32..40].copy_from_slice(&HEADER_BYTES.to_le_bytes());
        header[56..].copy_from_slice(&segments.len().to_le_bytes());
        let words = [segments.as_flattened(), &[0; SYMBOL_BYTES / 8], &hash_table, entries.as_flattened()].concat();
        header.into_iter().chain(words.into_iter().flat_map(usize::to_le_bytes)).chain(texts).collect()
    }
}

fn number(bytes: &[u8]) -> usize {
    bytes.iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte))
}

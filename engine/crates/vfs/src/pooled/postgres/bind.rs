//! Finds the `Bind` message that PostgreSQL has just processed, since it keeps the formats of parameters nowhere else.
//!
//! The message is the first thing that is allocated in `MessageContext` (`PostgresMain`, postgres.c): in a buffer of 1 kB, which a
//! longer message replaces by the next chunk of the same block, or by the first of a new one.

use super::Postgres;
use crate::pooled::statements::{Bound, NAME_PREFIX};
use core::{ffi::CStr, iter::successors, slice, sync::atomic::Ordering::Relaxed};

/// Bytes of the first buffer, and of the header of a chunk.
const FIRST_BUFFER: usize = 1024;
const CHUNK_HEADER: usize = 8;

/// The start of `AllocSetContext` (aset.c).
#[repr(C)]
pub struct Blocks {
    header: [usize; 10],
    first: *const Block,
}

/// `AllocBlockData` (aset.c). Its chunks follow it, up to `free`.
#[repr(C)]
struct Block {
    set: *const Blocks,
    previous: usize,
    next: *const Block,
    free: usize,
    end: usize,
}

impl Postgres {
    /// At `BindComplete`: the message, if it names one of PgBouncer's statements and can be found.
    pub fn bound(&self) -> Option<Bound> {
        let set = self.message_memory.load(Relaxed).cast_const();
        // SAFETY: the context and its blocks are live, and each block is allocated up to `free`.
        let mut contents: Vec<&[u8]> = unsafe {
            let blocks = successors(Some((*set).first), |block| Some((**block).next).filter(|it| !it.is_null()));
            let content = |block: *const Block| {
                let start = block.add(1).cast::<u8>();
                slice::from_raw_parts(start, (*block).free - start.addr())
            };
            blocks.take_while(|block| (**block).set == set).map(content).collect()
        };
        // The context's own block, which outlasts each message, follows its header.
        let own = contents.iter().enumerate().min_by_key(|(_, it)| it.as_ptr().addr().wrapping_sub(set.addr()))?.0;
        let own = contents.remove(own);
        let chunks = [own].into_iter().chain(contents).chain(own.get(CHUNK_HEADER + FIRST_BUFFER..));
        chunks.filter_map(|chunk| chunk.get(CHUNK_HEADER..)).find_map(parse)
    }
}

fn parse(message: &[u8]) -> Option<Bound> {
    let rest = &message[CStr::from_bytes_until_nul(message).ok()?.count_bytes() + 1..];
    let name = CStr::from_bytes_until_nul(rest).ok().filter(|name| name.to_bytes().starts_with(NAME_PREFIX))?;
    let (count, formats) = rest[name.count_bytes() + 1..].as_chunks().0.split_first()?;
    let formats = formats.get(..u16::from_be_bytes(*count).into())?;
    Some(Bound { name: name.to_bytes().to_vec(), are_binary: formats.iter().map(|it| *it != [0, 0]).collect() })
}

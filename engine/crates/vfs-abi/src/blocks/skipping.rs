//! How a replica's replay passes over a change of a block: the block is absent then, with a later horizon.
//!
//! Knows nothing about WAL records or shared buffers (`vfs/src/skipped_replay.rs`).

use super::{
    BlockMap, FileRef, Signals,
    layout::{CHUNK_BLOCKS, EXTENT_BLOCKS},
    sync::Ordering::{Relaxed, SeqCst},
    word::{Kind, Word},
};

/// A claim on a block, during which no process reads or requests it. End it by [`BlockMap::finish_skip`].
#[derive(Clone, Copy, Debug)]
pub struct SkipClaim {
    chunk: u32,
    index: u32,
    before: Word,
}

impl BlockMap<'_> {
    /// Claims a block that the page service has, if no other process works on it and the map has room. `is_made_anew`: the change
    /// replaces the whole page, so a new block, which is a hole, will do, too. Only the process that also removes and truncates the
    /// file may call it.
    pub fn claim_skip(
        &self,
        file: FileRef,
        block: u32,
        is_made_anew: bool,
        signals: &impl Signals,
    ) -> Option<SkipClaim> {
        let _kept = self.keep_chunks(file, signals);
        let (chunk, index) = (self.take_chunk(file, block, signals).ok()??, block % CHUNK_BLOCKS);
        let word = self.chunk_block(chunk, index);
        let before = Word(word.load(SeqCst));
        let claim = || word.compare_exchange(before.0, before.next(Kind::Overwriting).0, SeqCst, Relaxed).is_ok();
        (is_skippable(before, is_made_anew) && claim()).then_some(SkipClaim { chunk, index, before })
    }

    /// Ends a claim. With `end_lsn`, the end of the record that was passed over, the block is absent, and requests for it include
    /// that record. Without, it is as before.
    pub fn finish_skip(&self, claim: SkipClaim, end_lsn: Option<u64>, signals: &impl Signals) {
        let SkipClaim { chunk, index, before } = claim;
        if let Some(end_lsn) = end_lsn {
            // Both positions rise before the state changes: a request that follows it must see them.
            self.set_commit_lsn(end_lsn);
            self.raise_horizon(self.horizon(chunk, index / EXTENT_BLOCKS), end_lsn, None);
        }
        let word = self.chunk_block(chunk, index);
        let skipped = before.next(Kind::Absent).with_stale(before.takes_room());
        word.store(if end_lsn.is_some() { skipped } else { before.next(before.kind()) }.0, SeqCst);
        self.wake_block(word, signals);
    }
}

fn is_skippable(word: Word, is_made_anew: bool) -> bool {
    word == word.without_flags()
        && (matches!(word.kind(), Kind::Absent | Kind::Present) || word.kind() == Kind::Pinned && is_made_anew)
}

//! Decides which fills may go to their shard now and which wait. A shard that does not answer delays only the processes that read
//! its blocks. Pure.

use std::collections::{BTreeMap, VecDeque};

use layers::ShardId;

/// Most blocks of one shard that may be on their way: 8 MiB. Further ones wait in the shard's queue.
const FILLING_MAX: u32 = 1024;
/// Number of queued blocks at which a shard takes no more prefetches.
const PREFETCHES_MAX: u32 = 3072;
/// Most blocks of all shards that are on their way or queued: more than a thousand processes wait for at once. Further requests
/// of all shards stay in the ring; when that is full, prefetches are dropped and reads wait.
const TAKEN_MAX: u32 = 1 << 16;

/// The fills that were taken from the ring and have not ended. `F` is one fill of one shard.
pub struct Queues<F> {
    shards: BTreeMap<ShardId, Queue<F>>,
    taken: u32,
}

struct Queue<F> {
    filling: u32,
    waiting: VecDeque<(F, u32)>,
    waiting_blocks: u32,
}

impl<F> Default for Queues<F> {
    fn default() -> Self {
        Self { shards: BTreeMap::new(), taken: 0 }
    }
}

impl<F> Queues<F> {
    /// Whether no more requests may be taken from the ring.
    pub fn are_full(&self) -> bool {
        self.taken >= TAKEN_MAX
    }

    /// Whether no fill is on its way or queued.
    pub fn are_empty(&self) -> bool {
        self.taken == 0
    }

    /// Whether a fill of this shard would be sent at once.
    pub fn has_room(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_none_or(Queue::has_room)
    }

    /// Whether the shard takes further prefetches.
    pub fn takes_prefetches(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_none_or(|queue| queue.waiting_blocks < PREFETCHES_MAX)
    }

    /// Queues a fill of `blocks` blocks; [`Queues::poll`] returns it when it may be sent.
    pub fn push(&mut self, shard: ShardId, fill: F, blocks: u32) {
        let new = || Queue { filling: 0, waiting: VecDeque::new(), waiting_blocks: 0 };
        let queue = self.shards.entry(shard).or_insert_with(new);
        queue.waiting.push_back((fill, blocks));
        queue.waiting_blocks += blocks;
        self.taken += blocks;
    }

    /// The next fill that may be sent to the shard. It counts as on its way until [`Queues::note_end`].
    pub fn poll(&mut self, shard: ShardId) -> Option<F> {
        let queue = self.shards.get_mut(&shard).filter(|queue| queue.has_room())?;
        let (fill, blocks) = queue.waiting.pop_front()?;
        queue.waiting_blocks -= blocks;
        queue.filling += blocks;
        Some(fill)
    }

    /// Queues all waiting fills again, each for the shard that `shard_of` returns, and forgets the shards without fills. Fills on
    /// their way still count for the shard that they were sent to.
    pub fn regroup(&mut self, mut shard_of: impl FnMut(&mut F) -> ShardId) {
        let mut waiting = Vec::new();
        self.shards.retain(|_, queue| {
            waiting.extend(queue.waiting.drain(..));
            self.taken -= std::mem::take(&mut queue.waiting_blocks);
            queue.filling > 0
        });
        for (mut fill, blocks) in waiting {
            self.push(shard_of(&mut fill), fill, blocks);
        }
    }

    /// Notes that a fill of `blocks` blocks has ended, with or without success.
    pub fn note_end(&mut self, shard: ShardId, blocks: u32) {
        if let Some(queue) = self.shards.get_mut(&shard) {
            queue.filling -= blocks;
            self.taken -= blocks;
        }
    }
}

impl<F> Queue<F> {
    fn has_room(&self) -> bool {
        self.filling < FILLING_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: ShardId = ShardId(0);
    const HEALTHY: ShardId = ShardId(1);

    #[test]
    fn fills_wait_in_order_for_their_own_shard() {
        let mut queues = Queues::default();
        for fill in 0..20 {
            queues.push(SILENT, fill, 64);
        }
        let gone: Vec<u32> = std::iter::from_fn(|| queues.poll(SILENT)).collect();
        assert_eq!((0..16).collect::<Vec<_>>(), gone);
        assert!(!queues.has_room(SILENT) && queues.has_room(HEALTHY));
        queues.push(HEALTHY, 100, 1);
        assert_eq!(Some(100), queues.poll(HEALTHY));
        queues.note_end(SILENT, 64);
        assert_eq!((Some(16), None), (queues.poll(SILENT), queues.poll(SILENT)));
    }

    #[test]
    fn regrouping_keeps_the_count_and_forgets_former_shards() {
        let (parent, heirs) = (ShardId(7), [SILENT, HEALTHY]);
        let mut queues = Queues::default();
        (0..5).for_each(|fill| queues.push(parent, fill, 64));
        assert_eq!(Some(0), queues.poll(parent));
        queues.regroup(|fill| heirs[*fill % 2]);
        let gone = heirs.map(|heir| std::iter::from_fn(|| queues.poll(heir)).collect::<Vec<_>>());
        assert_eq!(([vec![2, 4], vec![1, 3]], None, 5 * 64), (gone, queues.poll(parent), queues.taken));
        queues.note_end(parent, 64);
        queues.regroup(|_| unreachable!("no fill waits"));
        assert_eq!((vec![&SILENT, &HEALTHY], 4 * 64), (queues.shards.keys().collect(), queues.taken));
    }

    #[test]
    fn queues_are_bounded() {
        let mut queues = Queues::default();
        let mut fills = 0;
        while queues.takes_prefetches(SILENT) {
            queues.push(SILENT, (), 64);
            fills += 1;
        }
        assert_eq!((PREFETCHES_MAX / 64, true), (fills, queues.takes_prefetches(HEALTHY)));
        while !queues.are_full() {
            queues.push(SILENT, (), 64);
        }
        while queues.poll(SILENT).is_some() {
            queues.note_end(SILENT, 64);
        }
        assert_eq!((0, true), (queues.taken, queues.takes_prefetches(SILENT)));
    }
}

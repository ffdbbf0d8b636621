//! What the page servers that read one log share: the list of them, and the window of decoded records.
//!
//! Each log owns this state, and the tasks in `feed.rs` work on it. Knows nothing about connections or the log.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use filter::{Cutter, Window};
use layers::{HashRange, ShardGeneration, ShardId, Striping};
use pgtypes::{FrameSummary, Instant, Lsn, PgMajor};
use wal::WalError;

/// A page server this close to the end of the log may make the window begin at its position: 16 MiB. One that is further behind
/// would take the window away from those that follow closely.
const NEAR_BYTES: u64 = 16 << 20;

/// At most this many page servers per log. A lakebase has a shard per 100 GB or so; each page server may cost 3 MiB.
pub(crate) const FEEDS_MAX: usize = 512;

/// A page server reports at least every second. One that has been silent for this long is frozen, or its machine is gone. The
/// kernel notices that only after a quarter of an hour, since there is always something under way to the page server.
const SILENCE_LIMIT: Duration = Duration::from_secs(10);

/// What a page server subscribes to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subscription {
    pub(crate) shard: ShardId,
    pub(crate) generation: ShardGeneration,
    pub(crate) range: HashRange,
    pub(crate) striping: Striping,
    pub(crate) from: FrameSummary,
    /// Whether the page server wants its batches compressed.
    pub is_packed: bool,
}

/// A page server that is connected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Subscriber {
    pub shard: ShardId,
    pub generation: ShardGeneration,
    /// End of the WAL that was sent to it.
    pub sent_lsn: Lsn,
    /// End of the WAL that it has taken in, as it last reported.
    pub received_lsn: Lsn,
    /// When it last reported.
    pub heard_at: Instant,
}

/// The page servers that read one log, and the window that they share.
#[derive(Default)]
pub struct Feeds {
    subscribers: RefCell<BTreeMap<u64, Subscriber>>,
    /// Owners whose registration this process has seen become durable. At most one per shard, and the log bounds the number of
    /// shards.
    registered: RefCell<BTreeMap<ShardId, ShardGeneration>>,
    next: Cell<u64>,
    window: RefCell<Option<Window>>,
    /// Number of the window, raised when the window is replaced.
    version: Cell<u64>,
    /// Number of the window whose next bytes are being read from the disk.
    reading: Cell<Option<u64>>,
}

/// How a page server gets its next records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RecordSource {
    /// From the window, which has no more records for it now, and needs the bytes from `position` on. `first`: no task reads them
    /// yet.
    Window { position: Lsn, first: bool },
    /// From a decoder of its own.
    Own,
}

/// What a page server waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WaitFor {
    /// Until the window has records behind this position.
    Window(Lsn),
    /// Until the log has bytes from this position on.
    Own(Lsn),
}

impl Feeds {
    /// The page servers that reported lately, in the order in which they connected.
    pub fn subscribers(&self, now: Instant) -> Vec<Subscriber> {
        let is_heard = |subscriber: &&Subscriber| now.since(subscriber.heard_at) < SILENCE_LIMIT;
        self.subscribers.borrow().values().filter(is_heard).copied().collect()
    }

    /// How long this owner of a shard has been silent; none if it is not connected. An owner that has left may be fed by another
    /// safekeeper, so its silence here means nothing.
    pub fn silence(&self, shard: ShardId, generation: ShardGeneration, now: Instant) -> Option<Duration> {
        let is_owner = |subscriber: &&Subscriber| (subscriber.shard, subscriber.generation) == (shard, generation);
        let heard_at = self.subscribers.borrow().values().filter(is_owner).map(|subscriber| subscriber.heard_at).max();
        heard_at.map(|heard_at| now.since(heard_at))
    }

    /// Bytes of decoded records in the window.
    pub fn kept_bytes(&self) -> usize {
        self.window.borrow().as_ref().map_or(0, Window::kept_bytes)
    }

    /// Whether this owner's registration was seen to be durable. The owner may have been replaced since: ask the log.
    pub(crate) fn is_registered(&self, shard: ShardId, generation: ShardGeneration) -> bool {
        self.registered.borrow().get(&shard) == Some(&generation)
    }

    /// Remembers the owner whose registration is durable, or that none is known to be.
    pub(crate) fn set_registered(&self, shard: ShardId, generation: Option<ShardGeneration>) {
        match generation {
            Some(generation) => self.registered.borrow_mut().insert(shard, generation),
            None => self.registered.borrow_mut().remove(&shard),
        };
    }

    pub(crate) fn is_crowded(&self) -> bool {
        self.subscribers.borrow().len() >= FEEDS_MAX
    }

    pub(crate) fn enter(self: &Rc<Self>, subscriber: Subscriber) -> Membership {
        let number = self.next.replace(self.next.get() + 1);
        self.subscribers.borrow_mut().insert(number, subscriber);
        Membership { feeds: self.clone(), number }
    }

    /// Gives a page server the records that the window has for it, and says how it gets more. `readable` is the end of the
    /// readable log.
    pub(crate) fn fill(
        &self,
        cutter: &mut Cutter,
        striping: Striping,
        segment_bytes: u64,
        major: PgMajor,
        readable: Lsn,
    ) -> RecordSource {
        let mut slot = self.window.borrow_mut();
        let through = cutter.through();
        let usable = slot.as_ref().is_none_or(|window| window.striping() == striping);
        let near = readable.0.saturating_sub(through.0) <= NEAR_BYTES;
        let behind_all = |window: &Window| window.summary().record_end < through;
        if usable && near && slot.as_ref().is_none_or(behind_all) {
            // Start a new window at this page server, since no other is ahead of it. Those behind it decode for themselves until
            // they reach the new window.
            *slot = Some(Window::new(cutter.summary(), segment_bytes, major, striping));
            self.version.set(self.version.get() + 1);
        }
        let Some(window) = slot.as_ref().filter(|window| usable && window.covers(through)) else {
            return RecordSource::Own;
        };
        // Two decoders at one position must agree on what came before. Otherwise one of them follows another log.
        if window.summary().record_end == through && window.summary() != cutter.summary() {
            return RecordSource::Own;
        }
        window.fill(cutter);
        RecordSource::Window { position: window.position(), first: self.reading.get() != Some(self.version.get()) }
    }

    /// Whether a page server's wait is over. `has_news` says whether the log has something at a position.
    pub(crate) fn has_work(&self, wait_for: WaitFor, has_news: impl Fn(Lsn) -> bool) -> bool {
        match (wait_for, &*self.window.borrow()) {
            (WaitFor::Own(position), _) => has_news(position),
            (WaitFor::Window(through), Some(window)) if window.covers(through) => {
                let unread = self.reading.get() != Some(self.version.get()) && has_news(window.position());
                window.summary().record_end > through || unread
            }
            // The window that the page server waited for was replaced by a later one, so its wait is over.
            (WaitFor::Window(_), _) => true,
        }
    }

    /// The caller reads the window's next bytes until the guard is dropped.
    pub(crate) fn begin_read(&self) -> Reading<'_> {
        let version = self.version.get();
        self.reading.set(Some(version));
        Reading { feeds: self, version }
    }

    /// Drops the decoded records that all page servers have.
    fn forget(&self) {
        let lowest = self.subscribers.borrow().values().map(|subscriber| subscriber.sent_lsn).min();
        let mut window = self.window.borrow_mut();
        match lowest {
            None => *window = None,
            Some(lowest) => {
                if let Some(window) = &mut *window {
                    window.forget(lowest);
                }
            }
        }
    }
}

/// Marks the window's next bytes as being read, until it is dropped.
pub(crate) struct Reading<'a> {
    feeds: &'a Feeds,
    version: u64,
}

impl Reading<'_> {
    /// Passes the WAL that was read from the disk to the shared window of decoded records, unless that window was replaced
    /// meanwhile.
    pub(crate) fn done(self, bytes: &[u8]) -> Result<(), WalError> {
        let mut slot = self.feeds.window.borrow_mut();
        let Some(window) = slot.as_mut().filter(|_| self.feeds.version.get() == self.version) else { return Ok(()) };
        let result = window.feed(bytes);
        if result.is_err() {
            *slot = None;
        }
        result
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        if self.feeds.reading.get() == Some(self.version) {
            self.feeds.reading.set(None);
        }
    }
}

/// Keeps a page server in the list of its log, until it is dropped.
pub(crate) struct Membership {
    feeds: Rc<Feeds>,
    number: u64,
}

impl Membership {
    pub(crate) fn update(&self, change: impl FnOnce(&mut Subscriber)) {
        if let Some(subscriber) = self.feeds.subscribers.borrow_mut().get_mut(&self.number) {
            change(subscriber);
        }
    }

    /// Whether the page server has reported that it has taken in all that it was sent.
    pub(crate) fn has_confirmed_all(&self) -> bool {
        let subscribers = self.feeds.subscribers.borrow();
        subscribers.get(&self.number).is_some_and(|subscriber| subscriber.received_lsn >= subscriber.sent_lsn)
    }

    /// The page server was sent everything up to `summary`'s position.
    pub(crate) fn sent(&self, summary: &FrameSummary) {
        self.update(|subscriber| subscriber.sent_lsn = summary.record_end);
        self.feeds.forget();
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.feeds.subscribers.borrow_mut().remove(&self.number);
        self.feeds.forget();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The connection of a lost page server lasts for a quarter of an hour more. An operator that took it for a sign of life
    /// would never replace the page server.
    #[test]
    fn silent_page_server_is_not_listed() {
        let feeds = Rc::new(Feeds::default());
        let (shard, generation, start) = (ShardId(1), ShardGeneration(1), Instant::default());
        let subscriber = Subscriber { shard, generation, sent_lsn: Lsn(8), received_lsn: Lsn(8), heard_at: start };
        let membership = feeds.enter(subscriber);

        let late = start.after(SILENCE_LIMIT);
        assert_eq!(vec![subscriber], feeds.subscribers(start));
        assert_eq!(Vec::<Subscriber>::new(), feeds.subscribers(late));

        membership.update(|subscriber| subscriber.heard_at = late);
        assert_eq!(1, feeds.subscribers(late).len());
    }

    /// An operator that has just started learns how long the owner has been silent already, and need not wait as long once more.
    /// An owner that went to another safekeeper hours ago must not look lost when that safekeeper does not answer for a moment.
    #[test]
    fn silence_is_known_only_while_connected() {
        let feeds = Rc::new(Feeds::default());
        let (shard, old, new, start) = (ShardId(1), ShardGeneration(1), ShardGeneration(2), Instant::default());
        let second = |number| start.after(Duration::from_secs(number));
        let enter = |heard_at| {
            feeds.enter(Subscriber { shard, generation: old, sent_lsn: Lsn(8), received_lsn: Lsn(8), heard_at })
        };
        let silence = |generation| feeds.silence(shard, generation, second(9)).map(|silence| silence.as_secs());
        assert_eq!(None, silence(old));

        let (first, again) = (enter(second(1)), enter(second(3)));
        assert_eq!((Some(6), None), (silence(old), silence(new)));

        drop(again);
        assert_eq!(Some(8), silence(old));
        drop(first);
        assert_eq!(None, silence(old));
    }
}

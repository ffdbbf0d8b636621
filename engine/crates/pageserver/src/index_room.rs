//! Bounds the memory of indexes that reads are loading, or hold although the table has dropped them.
//!
//! Without a bound, a thousand reads of different layers would each load an index of many megabytes at once. Knows only bytes.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
};

use driver::Event;

/// The memory that all reads share.
pub struct IndexRoom {
    bytes_max: u64,
    bytes: Cell<u64>,
    /// The reads that have a share, numbered in the order in which they got it.
    holders: RefCell<BTreeSet<u64>>,
    next_number: Cell<u64>,
    changed: Event,
}

/// The part of one read, which is given back when this is dropped. A task must not have two that are not empty.
pub struct Share<'a> {
    room: &'a IndexRoom,
    number: Option<u64>,
    bytes: u64,
}

impl IndexRoom {
    pub fn new(bytes_max: u64) -> Self {
        let (bytes, next_number) = (Cell::new(0), Cell::new(0));
        Self { bytes_max, bytes, holders: RefCell::default(), next_number, changed: Event::new() }
    }

    pub fn share(&self) -> Share<'_> {
        Share { room: self, number: None, bytes: 0 }
    }

    /// Makes waiting reads look whether they still need a load.
    pub fn note_load(&self) {
        self.changed.set();
    }
}

impl Share<'_> {
    /// Waits until there is room, and takes `bytes`. Takes nothing if `is_loaded` says first that another read has loaded the index.
    ///
    /// The oldest holder never waits, since all holders might be waiting for each other. So the limit is exceeded by one index and
    /// by those of one read at most.
    pub async fn grow(&mut self, bytes: u64, is_loaded: impl Fn() -> bool) {
        let (room, number) = (self.room, self.number);
        let may_load = || room.bytes.get() < room.bytes_max || room.holders.borrow().first().copied() == number;
        if room.changed.until(|| if is_loaded() { Some(false) } else { may_load().then_some(true) }).await {
            let number = *self.number.get_or_insert_with(|| room.next_number.replace(room.next_number.get() + 1));
            room.holders.borrow_mut().insert(number);
            room.bytes.set(room.bytes.get() + bytes);
            self.bytes += bytes;
        }
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            self.room.holders.borrow_mut().remove(&number);
            self.room.bytes.set(self.room.bytes.get() - self.bytes);
            self.room.changed.set();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_the_oldest_holder_goes_on_in_a_full_room() {
        let room = IndexRoom::new(100);
        let grows = |share: &mut Share<'_>| share.grow(60, || false).now_or_never().is_some();
        let [mut first, mut second, mut third] = [(); 3].map(|()| room.share());
        assert_eq!([true, true, false], [&mut first, &mut second, &mut third].map(grows));
        assert_eq!([true, false, false], [&mut first, &mut second, &mut third].map(grows));
        assert!(third.grow(60, || true).now_or_never().is_some(), "it needs no load any more");
        assert_eq!(180, room.bytes.get());

        drop(first);

        assert_eq!([true, false], [&mut second, &mut third].map(grows));
        drop(second);
        assert!(grows(&mut third));
    }
}

//! Overwrites the old WAL that a recycled segment file still has behind the end of its log. An idle log would keep it for ever.
//!
//! The state machine knows nothing of this: it never reads these bytes as WAL, and none of its operations runs meanwhile.

use std::io;

use logstore::{BLOCK_BYTES, Buffer, SEGMENT_BYTES};
use pgtypes::Lsn;

use super::LogRunner;

/// Bytes of one step, for which an append may have to wait.
const STEP_BYTES: u64 = 256 << 10;

impl LogRunner {
    /// Goes on until the log's last file is done, or the log has other work for its disk.
    pub(crate) async fn zero_leftovers(&self) {
        while let Some(begin) = self.next_leftover() {
            let end = begin.floor(STEP_BYTES).advance(STEP_BYTES);
            self.is_zeroing.set(true);
            self.operations.set(self.operations.get() + 1);
            let result = self.zero(begin, end).await;
            self.operations.set(self.operations.get() - 1);
            self.is_zeroing.set(false);
            self.changed.set();
            if let Err(error) = result {
                if self.process.notices.is_new(&format!("leftovers of {}", self.id), driver::now()) {
                    tracing::warn!(log = %self.id, %error, "old WAL stays in a recycled segment for now");
                }
                return;
            }
            self.zeroed_to.set(end);
        }
    }

    /// The first block behind the end of the log that may have leftovers, if the log is sound and at rest.
    fn next_leftover(&self) -> Option<Lsn> {
        let machine = self.machine.borrow();
        let status = machine.status();
        let is_sound = status.ready && !status.disk_failed && machine.acceptor().commit_lsn() <= status.durable_lsn;
        let is_at_rest = self.operations.get() == 0 && status.durable_lsn == status.receive_lsn && !self.closed.get();
        let begin = Lsn(status.receive_lsn.0.next_multiple_of(BLOCK_BYTES)).max(self.zeroed_to.get());
        let is_open = machine.segment(begin.floor(SEGMENT_BYTES)).is_some_and(|it| !it.sealed && !it.damaged);
        (is_sound && is_at_rest && is_open).then_some(begin)
    }

    async fn zero(&self, begin: Lsn, end: Lsn) -> io::Result<()> {
        let (segment, offset) = (begin.floor(SEGMENT_BYTES), begin.offset_in(SEGMENT_BYTES));
        let zeros = || Buffer::zeroed(end.bytes_since(begin) as usize);
        let (read, found) = self.files.read_blocks(segment, offset, zeros()).await;
        read?;
        if found.as_bytes() == zeros().as_bytes() {
            return Ok(());
        }
        self.files.write(segment, offset, zeros(), true).await.0
    }
}

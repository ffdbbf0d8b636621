//! Logs whose control file an earlier program wrote open for ever: `tests/compat/control/`.

use logstore::{BLOCK_BYTES, Log, ReadFailed, SegmentReader};
use pgtypes::{BranchId, ClusterId, DiskId, Instant, LogId, Lsn, Term, WriterId};

const LOG: LogId = LogId { cluster: ClusterId([1; 16]), branch: BranchId([2; 16]) };
const DISK: DiskId = DiskId([3; 16]);
const OLDEST: Lsn = Lsn(0x300_0000);
const END: Lsn = Lsn(0x310_0000);

/// One segment of zeros: the log ends where the control file says that the scan starts.
struct ZeroedSegment;

impl SegmentReader for ZeroedSegment {
    fn starts(&mut self) -> Result<Vec<Lsn>, ReadFailed> {
        Ok(vec![OLDEST])
    }

    fn read(&mut self, _: Lsn, _: u64, buffer: &mut [u8]) -> Result<(), ReadFailed> {
        buffer.fill(0);
        Ok(())
    }
}

/// A safekeeper that forgot its fence or its consumers in an upgrade would accept an old writer, or remove needed WAL.
#[test]
fn log_opens_from_a_control_file_of_each_version() {
    let first: &[u8] = include_bytes!("../../../../../tests/compat/control/v1.control");
    let second: &[u8] = include_bytes!("../../../../../tests/compat/control/v2.control");
    let third: &[u8] = include_bytes!("../../../../../tests/compat/control/v3.control");
    for (file, shards) in [(first, vec![]), (second, vec![0, 3]), (third, vec![0, 3])] {
        let mut padded = file.to_vec();
        padded.resize(BLOCK_BYTES as usize, 0);
        let recovered = Log::recover(LOG, DISK, Some(&padded), Some(&padded), &mut ZeroedSegment, Instant(0)).unwrap();
        assert!(!recovered.control_repaired);
        let (log, status) = (&recovered.log, recovered.log.acceptor().status());
        assert_eq!((Term(3), WriterId([4; 16])), (status.ballot.term, status.writer));
        assert_eq!(
            (OLDEST, END, END),
            (log.oldest_lsn(), log.acceptor().commit_lsn(), log.acceptor().flush().record_end)
        );
        let consumers: Vec<_> =
            log.consumers().iter().map(|consumer| (&*consumer.name, consumer.confirmed_lsn)).collect();
        assert_eq!(vec![("standby", Lsn(0x300_0008))], consumers);
        assert_eq!(shards, log.shards().iter().map(|shard| shard.shard.0).collect::<Vec<u32>>());
    }
}

//! Lists the stripes of a shard in the order of their keys. This allows to import a PGDATA in one pass with little memory.

use layers::{HashRange, Key, Striping, stripe_hash};
use pgtypes::Lsn;
use shard::{ListPart, StripeSize, begin_lists};

use crate::relations::ForkFiles;

/// A run of blocks that are adjacent in a file and in the order of keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Stripe {
    /// Position in the hash space. It is the first field, since keys begin with it and stripes are sorted like keys.
    pub(crate) hash: u32,
    /// The fork that the stripe belongs to.
    pub(crate) files: ForkFiles,
    /// Number of the stripe within the fork.
    pub(crate) number: u32,
    /// Number of the first block.
    pub(crate) first: u32,
    /// Number of blocks. 0 only for the single stripe of an empty fork.
    pub(crate) blocks: u32,
}

impl Stripe {
    /// The key and the value of the stripe's length.
    pub(crate) fn length(&self, striping: Striping) -> (Key, StripeSize) {
        let key = striping.stripe_size(self.files.relation, self.files.fork, self.number);
        (key, StripeSize { length: self.blocks, floor: Lsn::INVALID })
    }
}

/// The lists of lengths of a shard with these stripes, in the order of their keys.
pub(crate) fn length_lists(stripes: &[Stripe], striping: Striping, range: HashRange) -> Vec<(Key, Vec<u8>)> {
    let parts: Vec<ListPart> = ListPart::overlapping(range).filter(|part| part.is_within(range)).collect();
    let (lengths, mut lists) = (stripes.iter().map(|stripe| stripe.length(striping)), Vec::new());
    begin_lists(&parts, lengths, Lsn::INVALID, &mut |key, _, _, list| lists.push((key, list)));
    lists
}

/// All stripes of a shard, sorted. Each takes about 50 bytes, for 16 MiB of pages. Stripes with the same hash are adjacent.
pub(crate) fn stripes_of(forks: &[ForkFiles], striping: Striping, range: HashRange) -> Vec<Stripe> {
    let mut stripes = Vec::new();
    for files in forks {
        for number in 0..files.blocks.div_ceil(striping.stripe_blocks).max(1) {
            let hash = stripe_hash(files.relation.relation, number);
            if (range.begin..range.end).contains(&u64::from(hash)) {
                let first = number * striping.stripe_blocks;
                let blocks = (files.blocks - first).min(striping.stripe_blocks);
                stripes.push(Stripe { hash, files: *files, number, first, blocks });
            }
        }
    }
    stripes.sort_unstable();
    stripes
}

#[cfg(test)]
mod tests {
    use wal::{Fork, RelFileLocator};

    use super::*;

    /// A layer writer accepts keys only in order. Several forks of a relation, and copies of a database, have the same hashes.
    #[test]
    fn stripes_follow_key_order_and_shard() {
        let striping = Striping { stripe_blocks: 4 };
        let mut forks = Vec::new();
        for (database, relation) in [(5, 1259), (5, 16384), (6, 16384), (5, 99)] {
            for (fork, blocks) in [(Fork::Main, relation % 50), (Fork::VisibilityMap, 1)] {
                let relation = RelFileLocator { tablespace: 1663, database, relation };
                forks.push(ForkFiles { relation, fork, blocks });
            }
        }
        forks.sort_unstable();
        let mut seen = Vec::new();
        for index in 0..3 {
            let mut last = Key::MIN;
            let stripes = stripes_of(&forks, striping, HashRange::even_part(index, 3));
            for of_hash in stripes.chunk_by(|a, b| a.hash == b.hash) {
                let sizes = of_hash.iter().map(|s| striping.stripe_size(s.files.relation, s.files.fork, s.number));
                let blocks = of_hash.iter().flat_map(|s| {
                    (s.first..s.first + s.blocks).map(move |b| striping.block(s.files.relation, s.files.fork, b))
                });
                for key in sizes.chain(blocks) {
                    assert!(last < key, "{last:?} {key:?}");
                    last = key;
                }
            }
            seen.extend(stripes);
        }

        let blocks: u32 = seen.iter().map(|stripe| stripe.blocks).sum();
        assert_eq!(forks.iter().map(|files| files.blocks).sum::<u32>(), blocks);
        let whole: usize = forks.iter().map(|files| files.blocks.div_ceil(4).max(1) as usize).sum();
        assert_eq!(whole, seen.len());
    }
}

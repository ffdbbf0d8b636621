//! Imports a PGDATA as `lakebase engine import` does, but with generated pages for some of its tables. For tests of size.
//!
//! Each such table is `(id integer primary key, value integer)`, and empty in the PGDATA. It gets one row in each page, so that a
//! terabyte of real pages compresses to what a disk holds. The caller is `tests/lakebase_testing/generated.py`. Read next:
//! `heap.rs`, `btree.rs`.

mod btree;
mod heap;
mod page;

use std::{
    collections::BTreeMap,
    error::Error,
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
};

use clap::Parser;
use layers::Striping;
use pgformat::PAGE_BYTES;
use pgtypes::{BranchId, ClusterId, LogId, Lsn};
use remote_storage::RemoteStorage;
use transfer::{
    ForkFiles, PgData, PgDataError, Progress,
    import::{self, Import, RelationReader, RelationSource},
};
use wal::{Fork, RelFileLocator};

use crate::btree::Tree;

/// OID of `pg_default`.
const TABLESPACE: u32 = 1663;
/// A line of progress is printed for each 32 GiB.
const REPORT_SHIFT: u32 = 35;

#[derive(Parser)]
struct Arguments {
    #[arg(long)]
    from_pgdata: PathBuf,
    #[arg(long)]
    object_storage: String,
    #[arg(long)]
    cluster: ClusterId,
    #[arg(long)]
    branch: BranchId,
    #[arg(long)]
    shards: u32,
    #[arg(long, default_value_t = Striping::DEFAULT.stripe_blocks)]
    stripe_blocks: u32,
    #[arg(long, default_value_t = import::LAYER_BYTES_TARGET)]
    layer_bytes: u64,
    #[arg(long, default_value_t = import::LISTS_FROM_BYTES)]
    length_lists_from_bytes: u64,
    #[arg(long)]
    scratch: PathBuf,
    /// OID of the tables' database
    #[arg(long)]
    database: u32,
    /// Rows, and so pages, of each table
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(i32::MAX)))]
    rows: u32,
    /// The file numbers of a table and of its primary key; once for each table
    #[arg(long, num_args = 2, required = true)]
    table: Vec<u32>,
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Arguments::parse();
    let pgdata = PgData::open(&arguments.from_pgdata)?;
    let mut source = Source::new(&arguments, &pgdata);
    let import = Import {
        pgdata,
        log: LogId { cluster: arguments.cluster, branch: arguments.branch },
        shards: arguments.shards,
        striping: Striping { stripe_blocks: arguments.stripe_blocks },
        layer_bytes_target: arguments.layer_bytes,
        length_lists_from_bytes: arguments.length_lists_from_bytes,
        scratch: arguments.scratch,
    };
    let storage = RemoteStorage::open(&arguments.object_storage)?;
    let imported = import::run_with(&import, &mut source, &storage, &Printed::default())?;
    println!("{} pages are in {} layers of {} bytes", imported.pages, imported.layers, imported.layer_bytes);
    Ok(())
}

/// What a generated fork contains.
#[derive(Clone, Copy)]
enum Contents {
    Rows { table: u32 },
    VisibilityMap,
    Keys,
}

/// The relations of the PGDATA, with generated forks in the place of some.
struct Source {
    files: RelationReader,
    generated: BTreeMap<(RelFileLocator, Fork), Contents>,
    rows: u32,
    tree: Tree,
    /// The LSN of all generated pages.
    lsn: Lsn,
}

impl Source {
    fn new(arguments: &Arguments, pgdata: &PgData) -> Source {
        let locator = |relation| RelFileLocator { tablespace: TABLESPACE, database: arguments.database, relation };
        let mut generated = BTreeMap::new();
        for ([rows, keys], table) in arguments.table.as_chunks().0.iter().zip(0..) {
            generated.insert((locator(*rows), Fork::Main), Contents::Rows { table });
            generated.insert((locator(*rows), Fork::VisibilityMap), Contents::VisibilityMap);
            generated.insert((locator(*keys), Fork::Main), Contents::Keys);
        }
        let (files, rows) = (RelationReader::new(&pgdata.directory), arguments.rows);
        Source { files, generated, rows, tree: Tree::new(rows), lsn: pgdata.control.checkpoint_lsn }
    }
}

impl RelationSource for Source {
    fn forks(&self) -> Result<Vec<ForkFiles>, PgDataError> {
        let mut forks = self.files.forks()?;
        forks.retain(|files| !self.generated.contains_key(&(files.relation, files.fork)));
        forks.extend(self.generated.iter().map(|(&(relation, fork), contents)| {
            let blocks = match contents {
                Contents::Rows { .. } => self.rows,
                Contents::VisibilityMap => heap::map_blocks(self.rows),
                Contents::Keys => self.tree.blocks(),
            };
            ForkFiles { relation, fork, blocks }
        }));
        forks.sort_unstable();
        Ok(forks)
    }

    fn read(&mut self, files: &ForkFiles, first: u32, bytes: &mut [u8]) -> Result<(), PgDataError> {
        let Some(contents) = self.generated.get(&(files.relation, files.fork)) else {
            return self.files.read(files, first, bytes);
        };
        for (page, block) in bytes.as_chunks_mut::<PAGE_BYTES>().0.iter_mut().zip(first..) {
            match *contents {
                Contents::Rows { table } => heap::write_page(page, table, block, self.lsn),
                Contents::VisibilityMap => heap::write_map_page(page, self.rows, block, self.lsn),
                Contents::Keys => self.tree.write_page(page, block, self.lsn),
            }
        }
        Ok(())
    }
}

/// Prints how many bytes of pages are imported.
#[derive(Default)]
struct Printed(AtomicU64);

impl Progress for Printed {
    fn begin(&self, what: &str, bytes: u64) {
        eprintln!("{what}: {} MiB", bytes >> 20);
    }

    fn advance(&self, bytes: u64) {
        let before = self.0.fetch_add(bytes, Ordering::Relaxed);
        if (before + bytes) >> REPORT_SHIFT > before >> REPORT_SHIFT {
            eprintln!("{} GiB", (before + bytes) >> 30);
        }
    }

    fn wait(&self, why: &str) {
        eprintln!("waiting: {why}");
    }

    fn is_interrupted(&self) -> bool {
        false
    }
}

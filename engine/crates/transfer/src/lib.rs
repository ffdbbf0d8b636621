//! Imports databases into a lakebase ([`import`](import::run)) and exports them ([`export`](export::run)).
//!
//! It promises that an unfinished import is no lakebase and an unfinished export no PGDATA: `cluster.json` and `pg_control` are
//! written last. It may not change the imported PGDATA or control the processes of a lakebase; an import needs only object
//! storage. Read next: `pgdata.rs`, `import/mod.rs`.

pub mod export;
pub mod import;
mod page;
mod pgdata;
mod progress;
mod relations;
mod scratch;
mod settings_files;
mod slru_files;

pub use page::{PageError, PageFault};
pub use pgdata::{PgData, PgDataError};
pub use progress::Progress;
pub use relations::{ForkFiles, RELATION_SEGMENT_BLOCKS, relation_forks};
pub use scratch::{Scratch, ScratchError};

//! Makes a branch whose catalogs are those of a later major of PostgreSQL, and whose tables are its parent's.
//!
//! Exports the catalogs as of a position, lets stock `pg_upgrade --link` work on them in a scratch directory, and stores what has
//! changed as the branch's bridge layers. It promises to read no block of a table, and to change nothing of the parent. It may not
//! stop a writer or make the branch main: the operator does that (`docs/internals/majors.md`).
//!
//! Read next: `pg_upgrade.rs`, `branch.rs`, `slots.rs`.

mod branch;
mod objection;
mod pg_upgrade;
mod slots;

use std::path::PathBuf;

use compute_postgres::{FileRights, User};
use pgtypes::{BranchId, Lsn, PgMajor};
use remote_storage::RemoteStorage;
use shardstore::Span;
use transfer::{
    PgData, Progress,
    export::{Export, run_for_catalogs},
    import::Changes,
};

use crate::pg_upgrade::Workshop;

/// The most bytes of new catalogs, which is enough for some 200,000 tables. A shard's part of them is one layer, made in memory.
const CATALOG_BYTES_MAX: u64 = 2 << 30;

/// Why there is no new branch: a text for people. Errors of object storage keep their type, which decides the exit status.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// What to upgrade, and how. All paths are absolute.
pub struct Upgrade {
    /// How to read the parent, and as of when. `to` is ignored.
    pub export: Export,
    pub storage: RemoteStorage,
    pub branch: NewBranch,
    pub programs: Programs,
    /// The declared settings of the parent's PostgreSQL.
    pub parameters: Vec<(String, String)>,
    pub scratch: PathBuf,
}

/// The branch to make.
pub struct NewBranch {
    pub id: BranchId,
    /// With a name, the branch is one for trying. Without, it is to take its parent's place: it keeps the history, and the parent's
    /// logical slots must be drained.
    pub name: String,
    pub shards: Vec<Span>,
    /// As in [`shardstore::Branch`].
    pub commit_ms: u64,
    pub expires_ms: u64,
}

/// The two installations of PostgreSQL.
pub struct Programs {
    pub old_bin: PathBuf,
    pub new_bin: PathBuf,
    /// The user that they run as, unless it is this process's.
    pub user: Option<User>,
    /// The program `lakebase`.
    pub helper: PathBuf,
}

/// A branch that is made.
pub struct Upgraded {
    pub major: PgMajor,
    /// The branch has its parent's data as of this position.
    pub at: Lsn,
    pub pages_read: u64,
    pub bytes_written: u64,
}

/// Makes the branch. The caller must ask the parent's page servers to share their layers (`POST /v1/share`), before or meanwhile.
///
/// # Errors
/// What `pg_upgrade` or this crate objects to, with the way out. The branch may be listed then, but is not made.
pub fn run(upgrade: &Upgrade, progress: &dyn Progress) -> Result<Upgraded, Failure> {
    let workshop = Workshop::create(upgrade, progress)?;
    let export = Export { to: workshop.old_data(), ..upgrade.export.clone() };
    let old = driver::run_core(run_for_catalogs(&export, progress))??;
    let slots = slots::to_create(upgrade, &old)?;
    workshop.convert(&old)?;

    // PostgreSQL's user has written these files, and could have made them links.
    let _rights = FileRights::of(upgrade.programs.user.as_ref())?;
    let new = PgData::open(&workshop.new_data())?;
    let mut changes = Changes::between(&old, &new, export.client.striping)?;
    if changes.page_bytes() > CATALOG_BYTES_MAX {
        let (found, most) = (changes.page_bytes() >> 20, CATALOG_BYTES_MAX >> 20);
        return Err(format!(
            "the catalogs have {found} MiB, and an upgrade takes at most {most}: move with pg_dump instead"
        )
        .into());
    }
    changes.set(slots.key(), slots.to_bytes()?);
    let bytes_written = branch::make(upgrade, &old, &new, changes, progress)?;
    Ok(Upgraded { major: new.control.major, at: old.at, pages_read: old.pages, bytes_written })
}

//! The command `lakebase upgrade-branch`.

use std::{path::PathBuf, time::Instant};

use identity::Tls;
use layers::{HashRange, ShardId};
use pgtypes::{BranchId, Lsn};
use remote_storage::RemoteStorage;
use shardstore::{SHARDS_MAX, Span};
use transfer::export::{Export, Moment};
use upgrade::{NewBranch, Programs, Upgrade, Upgraded};

use crate::{
    CommandResult, LogArguments,
    export_command::{export_of, parse_shard},
    http::TlsArguments,
    prove_command::{check_user, existing, parse_parameter},
    store,
    transfer_progress::{ProgressArguments, with_progress},
};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Object storage of the lakebase, as in `lakebase import`
    #[arg(long, value_name = "URL")]
    object_storage: String,
    #[command(flatten)]
    parent: LogArguments,
    /// The new branch has the parent's data as of this position. Each of its page servers must get `POST /v1/share` with it
    #[arg(long, value_name = "LSN")]
    at: Lsn,
    /// Page port of each of the parent's page servers, as in 0=ps-0:7003
    #[arg(long = "shard", value_name = "N=HOST:PORT", required = true, num_args = 1.., value_parser = parse_shard)]
    shards: Vec<(u32, String)>,
    /// UUID of the new branch
    #[arg(long, value_name = "UUID")]
    id: BranchId,
    /// Its name. Without one it is to take the parent's place: it keeps the history, and all logical slots must be drained
    #[arg(long, default_value = "")]
    name: String,
    /// Number of its first shard
    #[arg(long, value_name = "N", default_value_t = 0)]
    first_shard: u32,
    /// How many shards of equal size it gets; without it, the parent's ranges of hashes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=SHARDS_MAX as i64))]
    shard_count: Option<u32>,
    /// The time that belongs to --at, in Unix milliseconds
    #[arg(long, value_name = "MS", default_value_t = 0)]
    at_ms: u64,
    /// When the operator may remove the branch, in Unix milliseconds; 0 for never
    #[arg(long, value_name = "MS", default_value_t = 0)]
    expires_ms: u64,
    /// Directory with the programs of the parent's major
    #[arg(long, value_name = "DIR")]
    old_bin: PathBuf,
    /// Directory with the programs of the later major
    #[arg(long, value_name = "DIR")]
    new_bin: PathBuf,
    /// System user that PostgreSQL runs as; root must give one
    #[arg(long, value_name = "USER")]
    postgres_user: Option<String>,
    /// A setting that the parent's PostgreSQL runs with; may be repeated
    #[arg(long = "parameter", value_name = "NAME=VALUE", value_parser = parse_parameter)]
    parameters: Vec<(String, String)>,
    /// Directory for the old and the new catalogs, and their WAL
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    scratch: PathBuf,
    #[command(flatten)]
    tls: TlsArguments,
    #[command(flatten)]
    progress: ProgressArguments,
}

pub(crate) fn run(arguments: Arguments) -> CommandResult {
    let began = Instant::now();
    check_user(arguments.postgres_user.as_deref())?;
    if !arguments.new_bin.join("pg_upgrade").exists() {
        let directory = arguments.new_bin.display();
        return Err(format!("{directory} has no pg_upgrade: install the new major, or use an image that has it").into());
    }
    let parent = store::read_cluster(&arguments.object_storage, arguments.parent, store::OF_USER)?;
    let ranges: Vec<HashRange> = match arguments.shard_count {
        Some(count) => (0..count).map(|index| HashRange::even_part(index, count)).collect(),
        None => parent.shards.iter().map(|shard| shard.range()).collect(),
    };
    let shards =
        ranges.into_iter().zip(arguments.first_shard..).map(|(range, shard)| Span { shard: ShardId(shard), range });
    let tls = arguments.tls.files().map(Tls::load).transpose()?;
    let upgrade = Upgrade {
        export: Export { at: Some(Moment::Position(arguments.at)), ..export_of(&parent, &arguments.shards, tls)? },
        storage: RemoteStorage::open(&arguments.object_storage)?,
        branch: NewBranch {
            id: arguments.id,
            name: arguments.name,
            shards: shards.collect(),
            commit_ms: arguments.at_ms,
            expires_ms: arguments.expires_ms,
        },
        programs: Programs {
            old_bin: existing("--old-bin", &arguments.old_bin)?,
            new_bin: existing("--new-bin", &arguments.new_bin)?,
            user: compute::postgres_user(arguments.postgres_user.as_deref())?,
            helper: PathBuf::from("/proc/self/exe"),
        },
        parameters: arguments.parameters,
        scratch: existing("--scratch", &arguments.scratch)?,
    };
    let upgraded = with_progress(&arguments.progress, move |progress| upgrade::run(&upgrade, progress))?;
    let Upgraded { major, at, pages_read, bytes_written } =
        upgraded.map_err(|failure| -> Box<dyn std::error::Error> { failure })?;
    let (id, seconds) = (arguments.id, began.elapsed().as_secs_f64());
    println!(
        "branch {id} has PostgreSQL {major} as of {at}: {pages_read} pages read, {bytes_written} bytes written, {seconds:.1} s"
    );
    Ok(())
}

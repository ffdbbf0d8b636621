//! The command `lakebase backup restore`.

use std::path::PathBuf;

use backup_store::{Copying, Restore, Time};
use backup_stream::{Header, Kind, Refusal};
use layers::{HashRange, ShardId};
use pgtypes::{BranchId, ClusterId, LogId};
use remote_storage::{ClusterDescription, RemoteStorage, block_on};
use shardstore::{SHARDS_MAX, Span};
use transfer::{Progress, export::Moment};

use crate::{
    CommandResult,
    backup_command::Source,
    import_command::{print_lakebase, shards_max},
    mounted_backup::ChosenBackup,
    start_log, store,
    stored_shards::{self, Failure},
    transfer_progress::{ProgressArguments, with_progress},
};

#[derive(clap::Args, Clone)]
pub(crate) struct Arguments {
    #[command(flatten)]
    source: Source,
    /// As of when: a position (1/5A28D0) or a time with its zone (2026-11-27T18:30:00Z); without it, all that the backup has
    #[arg(long, value_name = "LSN|TIME")]
    at: Option<Moment>,
    /// Which backup; without it, the one that has --at, or the newest with its stream
    #[arg(long, value_name = "N")]
    number: Option<u64>,
    /// Where the new lakebase keeps its pages, as in `lakebase import`
    #[arg(long, value_name = "URL")]
    object_storage: String,
    /// UUID of the new lakebase; a random one without it
    #[arg(long, value_name = "UUID")]
    cluster: Option<ClusterId>,
    /// UUID of its branch; a random one without it
    #[arg(long, value_name = "UUID")]
    branch: Option<BranchId>,
    /// Page servers that the pages are divided among
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=SHARDS_MAX as i64))]
    shards: u32,
    /// Use more than --shards page servers if the size of the data needs them, up to this many (or LAKEBASE_SHARDS_MAX)
    #[arg(long, value_name = "N")]
    shards_max: Option<u32>,
    /// Copy all layers now. Without it page servers copy them while the database runs, and need the backup's keys until then
    #[arg(long)]
    copy_first: bool,
    /// For a verification, which holds the backup itself and throws the lakebase away: copy nothing
    #[arg(long, hide = true, conflicts_with = "copy_first")]
    temporary: bool,
    /// Replay the stream over the backup, up to this object
    #[arg(long, value_name = "N", conflicts_with = "at")]
    stream_through: Option<u64>,
    /// If this object of the stream is missing, restore the commits before it
    #[arg(long, value_name = "N", requires = "stream_through")]
    before_missing: Option<u64>,
    /// Fail unless the stream is sealed for --cluster
    #[arg(long, requires = "cluster")]
    sealed: bool,
    /// Directory for layers on their way: up to 2 GiB, and those made of the stream
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    scratch: PathBuf,
    #[command(flatten)]
    progress: ProgressArguments,
}

pub(crate) fn run(arguments: &Arguments) -> CommandResult {
    // Shows the warnings of the page server in this process, such as a store that does not answer.
    start_log(false, "warn")?;
    let restored = with_progress(&arguments.progress, {
        let arguments = arguments.clone();
        move |progress| restore(&arguments, progress)
    })?;
    print_lakebase(&restored.map_err(|failure| -> Box<dyn std::error::Error> { failure })?);
    Ok(())
}

fn restore(arguments: &Arguments, progress: &dyn Progress) -> Result<ClusterDescription, Failure> {
    let log = LogId {
        cluster: arguments.cluster.unwrap_or_else(|| ClusterId(uuid::Uuid::new_v4().into_bytes())),
        branch: arguments.branch.unwrap_or_else(|| BranchId(uuid::Uuid::new_v4().into_bytes())),
    };
    let (backups, at) = (arguments.source.open()?, arguments.at);
    let number = match (arguments.number, arguments.stream_through) {
        // A verification holds the backup that it names, and has to read that very one.
        (Some(number), Some(through)) if !arguments.temporary => Some(backups.backup_to_replay(number, through)?),
        (number, _) => number,
    };
    let (mut chosen, hold) = match arguments.temporary {
        true => (ChosenBackup::choose(backups, number, at)?, None),
        false => ChosenBackup::choose_and_hold(&backups, number, at).map(|(chosen, hold)| (chosen, Some(hold)))?,
    };
    if arguments.stream_through.is_some() {
        chosen.reach = chosen.backups.reach(&chosen.record, arguments.stream_through)?;
    }
    if let Some(reach) = chosen.reach.filter(|_| arguments.before_missing.is_some()) {
        let shorter = chosen.backups.before_missing(reach)?;
        chosen.reach = Some(if shorter.missing == arguments.before_missing { shorter } else { reach });
    }
    let is_own = |newest: &Header| matches!(newest.kind, Kind::Seal { by, .. } if by == log.cluster);
    let own_seal = chosen.reach.map(|reach| reach.newest).filter(is_own);
    if arguments.sealed && own_seal.is_none() {
        return Err(Refusal::Withdrawn.to_string().into());
    }
    let seal = own_seal.filter(Header::is_provisional_seal).map(|seal| seal.number);
    let storage = RemoteStorage::open(&arguments.object_storage)?;
    check_new(&storage, log, &chosen)?;
    let copying = match &hold {
        None => Copying::Never,
        Some(_) if arguments.copy_first => Copying::First,
        Some(hold) if hold.is_held() => Copying::Behind,
        Some(_) => {
            progress.wait("the backup's store takes no hold against removal, so all layers are copied first");
            Copying::First
        }
    };
    let mounted = chosen.mount(log.cluster, &arguments.scratch)?;
    let (least, most) = (arguments.shards, shards_max(arguments.shards_max)?);
    let spans = move |index_bytes| {
        let count = layers::first_shard_count(index_bytes, least, most);
        (0..count)
            .map(|index| Span { shard: ShardId(index), range: HashRange::even_part(index, count) }.into())
            .collect()
    };
    let (branch, shards) =
        stored_shards::branch(&mounted, chosen.replay(progress)?, log.branch, chosen.at, spans, progress)
            .map_err(|failure| chosen.explain(failure))?;
    let (lsn, scratch) = (branch.lsn, arguments.scratch.clone());
    let commit = Time::of_unix_ms(branch.commit_ms).map_or_else(String::new, |time| format!(", last commit {time}"));
    let restore =
        Restore { storage, cluster: log.cluster, branch, shards, replayed: mounted.written(), copying, scratch, seal };
    let description = chosen.backups.restore(&chosen.record, restore, progress)?;
    let (number, of) = (chosen.record.summary().number, chosen.backups.cluster());
    eprintln!("lakebase: backup {number} of lakebase {of} is restored as of {lsn}{commit}");
    Ok(description)
}

/// Refuses UUIDs that are in use. With those of the original, two histories would share names of layers and of backups.
fn check_new(storage: &RemoteStorage, log: LogId, chosen: &ChosenBackup) -> Result<(), Failure> {
    let is_of_original = log.cluster == chosen.backups.cluster()
        || log.branch == chosen.record.snapshot.description.branch
        || chosen.record.copies().any(|copy| copy.name.layer.branch == log.branch);
    if is_of_original {
        return Err("a restored lakebase needs UUIDs of its own: leave out --cluster and --branch".into());
    }
    if store::has_lakebase(storage, log.cluster)? {
        return Err(format!("{} has a lakebase {} already: leave out --cluster", storage.url(), log.cluster).into());
    }
    if !block_on(storage.list(&log.to_string()))?.is_empty() {
        return Err(format!("an interrupted restore has left objects of {log}: leave out --branch").into());
    }
    Ok(())
}

//! The command `lakebase branch`: makes and removes branches in object storage, through the admin ports of page servers.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use layers::HashRange;
use pageserver::{
    api::{Standing, Status},
    branch_routes::{NewBranch, Share, Shared},
};
use pgtypes::{BranchId, Lsn};
use remote_storage::{BranchListJson, ShardRange};
use reqwest::Method;
use transfer::export::Moment;

use crate::{
    CommandResult,
    http::{CallError, Client, TlsArguments},
};

/// How long a page server is asked again while it answers `not_yet`.
const PATIENCE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

/// 2000-01-01 UTC, in microseconds since 1970.
const POSTGRES_EPOCH_US: i128 = 946_684_800_000_000;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Make a branch of the branch that these page servers serve, and print its UUID
    ///
    /// Nothing is copied. Then create its log with `lakebase log create --from-store`, and start its page servers and computes. If the
    /// command fails, repeat it with the same --branch, or remove the branch: until then the lakebase removes no layer.
    Create(CreateArguments),
    /// Remove a branch from object storage; layers that other branches need stay
    ///
    /// End its computes and page servers first, and remove its log from the safekeepers.
    Remove {
        /// Admin URL of the page server with hash 0 of another branch
        #[arg(long, value_name = "URL")]
        pageserver: String,
        /// UUID of the branch to remove
        #[arg(long, value_name = "UUID")]
        branch: BranchId,
        #[command(flatten)]
        tls: TlsArguments,
    },
}

#[derive(clap::Args)]
pub(crate) struct CreateArguments {
    /// Admin URL of the page server of each serving shard of the parent
    #[arg(long = "pageserver", value_name = "URL", required = true, num_args = 1..)]
    pageservers: Vec<String>,
    /// UUID of the new branch; without it, a random one
    #[arg(long, value_name = "UUID")]
    branch: Option<BranchId>,
    /// A name for people, which no other branch of the lakebase has
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// As of when: a position (1/5A28D0) or a time with its zone (2026-11-27T18:30:00Z); without it, with everything that
    /// is committed now
    #[arg(long, value_name = "LSN|TIME")]
    at: Option<Moment>,
    /// Number of shards of the branch
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=4096))]
    shards: u32,
    /// Keep the parent's history before the branch readable in the branch
    #[arg(long)]
    keep_history: bool,
    #[command(flatten)]
    tls: TlsArguments,
}

/// What this command needs of the answer to `GET /v1/moment`.
#[derive(serde::Deserialize)]
struct Found {
    lsn: String,
    commit_ms: u64,
}

pub(crate) fn run(command: &Command) -> CommandResult {
    match command {
        Command::Create(arguments) => create(arguments),
        Command::Remove { pageserver, branch, tls } => {
            let path = format!("/v1/branches/{branch}");
            Client::new(tls)?.call::<BranchListJson>(Method::DELETE, pageserver, &path, None::<&()>)?;
            eprintln!("lakebase: branch {branch} is removed; the page server frees its objects in the background");
            Ok(())
        }
    }
}

fn create(arguments: &CreateArguments) -> CommandResult {
    let client = Client::new(&arguments.tls)?;
    let first = first_shard(&client, &arguments.pageservers)?;
    let (lsn, commit_ms) = match arguments.at {
        Some(Moment::Position(lsn)) => (lsn, 0),
        Some(Moment::Time(time)) => find(&client, first, i128::from(time) + POSTGRES_EPOCH_US)?,
        None => find(&client, first, SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros().try_into()?)?,
    };
    for url in &arguments.pageservers {
        patiently(|| client.call::<Shared>(Method::POST, url, "/v1/share", Some(&Share { lsn })))?;
    }
    let part = |shard| {
        let HashRange { begin, end } = HashRange::even_part(shard, arguments.shards);
        ShardRange { shard, begin, end }
    };
    let new = NewBranch {
        name: arguments.name.clone(),
        lsn,
        commit_ms,
        shards: (0..arguments.shards).map(part).collect(),
        keeps_history: arguments.keep_history,
        expires_ms: 0,
    };
    let branch = arguments.branch.unwrap_or_else(|| BranchId(uuid::Uuid::new_v4().into_bytes()));
    let path = format!("/v1/branches/{branch}");
    let list: BranchListJson = patiently(|| client.call(Method::PUT, first, &path, Some(&new)))?;
    let made =
        list.branches.iter().find(|made| made.branch.0 == branch).ok_or("the answer does not list the branch")?;
    println!("{branch}");
    eprintln!("lakebase: the branch is as of {}; its log begins at {}", made.lsn, made.start_lsn);
    Ok(())
}

/// The position that belongs to a time in Unix microseconds, and the time of the last commit before it in Unix milliseconds.
fn find(client: &Client, url: &str, time_us: i128) -> Result<(Lsn, u64), Box<dyn std::error::Error>> {
    let found: Found = patiently(|| client.get(url, &format!("/v1/moment?time_us={time_us}")))?;
    Ok((found.lsn.parse()?, found.commit_ms))
}

/// The URL of the shard with hash 0, if `urls` are the page servers of all serving shards of one branch.
fn first_shard<'a>(client: &Client, urls: &'a [String]) -> Result<&'a str, Box<dyn std::error::Error>> {
    let statuses = urls.iter().map(|url| Ok((client.get::<Status>(url, "/v1/status")?, url.as_str())));
    let mut shards = statuses.collect::<Result<Vec<_>, CallError>>()?;
    shards.retain(|(status, _)| status.standing == Standing::Serving);
    shards.sort_by_key(|(status, _)| status.begin);
    let follow = |end: u64, (status, _): &(Status, _)| {
        (status.begin == end && (status.cluster, status.branch) == (shards[0].0.cluster, shards[0].0.branch))
            .then_some(status.end)
    };
    match shards.iter().try_fold(0, follow) == Some(HashRange::ALL.end) {
        true => Ok(shards[0].1),
        false => {
            Err("give --pageserver once for each serving shard of one branch; `lakebase inspect shard-map` lists them"
                .into())
        }
    }
}

/// Repeats a call while the page server answers `not_yet`, at most for [`PATIENCE`].
fn patiently<T>(call: impl Fn() -> Result<T, CallError>) -> Result<T, CallError> {
    let begun = Instant::now();
    loop {
        match call() {
            Err(CallError::Refused { failure, .. }) if failure.error == "not_yet" && begun.elapsed() < PATIENCE => {
                std::thread::sleep(PAUSE);
            }
            result => return result,
        }
    }
}

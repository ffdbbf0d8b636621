//! JSON of the admin port, for the server and for the commands that call it. Described in `docs/reference/admin-api.md`.
//!
//! Identities and positions are texts, and so are 64-bit numbers, which a JSON reader might round. Knows nothing about HTTP.

use std::{fmt, time::Duration};

use admin::text;
use consensus::{AcceptorIdentity, Configuration, Member, TimelineHistory};
use pgtypes::{Attempt, Ballot, BranchId, ClusterId, DiskId, Generation, Instant, Lsn, MemberId, Term, WriterId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{feed_state::Feeds, followers::FollowerStatus};

/// `GET /v1/status`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// Number of this safekeeper in membership configurations.
    pub member: u32,
    #[serde(with = "text")]
    #[schemars(with = "String")]
    pub disk: DiskId,
    pub version: String,
    /// `io_uring` or `polling`.
    pub driver: String,
    /// Whether segments are written past the page cache.
    pub direct_io: bool,
    /// Port of the append protocol.
    pub append_port: u16,
    /// Port of PostgreSQL's replication protocol.
    pub replication_port: u16,
    /// Whether appends that need a new segment are refused.
    pub disk_full: bool,
    /// Whether the safekeeper refuses certificates of other branches. Older engines do not.
    #[serde(default)]
    pub checks_branches: bool,
    /// Branch of the log that followers get if they name none; `None` if none was set.
    #[serde(default)]
    pub default_branch: Option<String>,
    /// All logs that could be opened, sorted.
    pub logs: Vec<LogStatus>,
    /// Logs that could not be opened: they take part in nothing.
    pub damaged: Vec<DamagedLog>,
}

/// A log that could not be opened.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DamagedLog {
    #[serde(with = "text")]
    #[schemars(with = "String")]
    pub cluster: ClusterId,
    #[serde(with = "text")]
    #[schemars(with = "String")]
    pub branch: BranchId,
    /// Why the log could not be opened.
    pub message: String,
}

/// `GET /v1/logs/{cluster}/{branch}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LogStatus {
    #[serde(with = "text")]
    #[schemars(with = "String")]
    pub cluster: ClusterId,
    #[serde(with = "text")]
    #[schemars(with = "String")]
    pub branch: BranchId,
    /// Whether the log takes part in votes and appends.
    pub state: LogState,
    /// PostgreSQL's `system_identifier`.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "uint64"))]
    pub system_id: u64,
    /// The major version of PostgreSQL that writes the log; absent for 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres_major: Option<u32>,
    /// Size of PostgreSQL's WAL segments.
    pub segment_bytes: u64,
    /// Where the log began on this safekeeper.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub start_lsn: Lsn,
    /// The highest term that the safekeeper was fenced to.
    pub term: u64,
    /// The last attempt of that term that the safekeeper voted for; 0 after a fence.
    pub attempt: u32,
    /// The writer to which that term was granted.
    #[serde(with = "text")]
    #[schemars(with = "String")]
    pub writer: WriterId,
    pub configuration: ConfigurationJson,
    /// Durable end of the log, a record end.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub flush_lsn: Lsn,
    /// End of the committed WAL, as far as the safekeeper knows.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub commit_lsn: Lsn,
    /// First position that the safekeeper still holds.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub oldest_lsn: Lsn,
    /// PostgreSQL timeline at `flush_lsn`.
    pub timeline: u32,
    /// Largest transaction id up to `flush_lsn`, with its epoch.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "uint64"))]
    pub max_full_xid: u64,
    /// The PostgreSQL timelines of the log, in order.
    pub timelines: Vec<TimelineJson>,
    /// The consumers for which WAL is kept.
    pub consumers: Vec<ConsumerJson>,
    /// The shards for which WAL is kept, in the order of their numbers.
    #[serde(default)]
    pub shards: Vec<ShardJson>,
    /// PostgreSQL standbys, `pg_receivewal` and the like that stream from this safekeeper now.
    #[serde(default)]
    pub followers: Vec<FollowerJson>,
    /// Number of segment files.
    pub segments: usize,
    /// Starts of segments that failed their checksum.
    pub damaged_segments: Vec<String>,
    /// Appends are refused until space returns.
    pub disk_full: bool,
    /// Time since the last append or heartbeat of the present ballot's writer; none if there was none since the safekeeper
    /// started.
    #[serde(default)]
    pub writer_silent_ms: Option<u64>,
    /// How long the read leases that the safekeeper promised still run, to whichever writer.
    #[serde(default)]
    pub promise_remaining_ms: u64,
}

/// A PostgreSQL timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimelineJson {
    pub timeline: u32,
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub start_lsn: Lsn,
}

/// A consumer for which WAL is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConsumerJson {
    /// Name of the consumer's slot.
    pub name: String,
    /// The consumer needs no WAL below this position.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub confirmed_lsn: Lsn,
}

/// A shard of the page service, as the log knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShardJson {
    pub shard: u32,
    /// The highest generation that registered as owner of the shard.
    pub generation: u64,
    /// The shard has the log up to here on object storage.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub durable_lsn: Lsn,
    /// Committed WAL that the shard does not have on object storage yet.
    pub durable_lag_bytes: u64,
    /// The page server that is connected, if one is.
    pub feed: Option<FeedJson>,
    /// Time since the last message of the page server of this generation; none if it is not connected.
    #[serde(default)]
    pub silent_ms: Option<u64>,
}

/// A page server that reads the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FeedJson {
    /// End of the WAL that was sent to the page server.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub sent_lsn: Lsn,
    /// End of the WAL that the page server has taken in, as it last reported.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub received_lsn: Lsn,
    /// Committed WAL that the page server has not taken in yet.
    pub received_lag_bytes: u64,
}

impl ShardJson {
    fn new(shard: &logstore::Shard, commit_lsn: Lsn, feeds: &Feeds, now: Instant) -> Self {
        let subscribers = feeds.subscribers(now);
        let behind = |lsn: Lsn| commit_lsn.0.saturating_sub(lsn.0);
        // The connection that came last: an earlier one of the same owner may not have noticed its end yet.
        let found = subscribers
            .iter()
            .rev()
            .find(|subscriber| (subscriber.shard, subscriber.generation) == (shard.shard, shard.generation));
        Self {
            shard: shard.shard.0,
            generation: shard.generation.0,
            durable_lsn: shard.durable_lsn,
            durable_lag_bytes: behind(shard.durable_lsn),
            feed: found.map(|subscriber| FeedJson {
                sent_lsn: subscriber.sent_lsn,
                received_lsn: subscriber.received_lsn,
                received_lag_bytes: behind(subscriber.received_lsn),
            }),
            silent_ms: feeds.silence(shard.shard, shard.generation, now).map(|silence| silence.as_millis() as u64),
        }
    }
}

/// A follower that streams.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FollowerJson {
    /// The follower's user, or the member in its certificate.
    pub name: String,
    /// The name that the follower gives itself (`application_name`); for a replica, the UUID of its writer.
    pub application: String,
    pub slot: Option<String>,
    /// End of the WAL that was sent to the follower.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub sent_lsn: Lsn,
    /// End of the WAL that the follower has written, as it last reported. This and the next two are `0/0` before its first
    /// report.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub write_lsn: Lsn,
    /// End of the WAL that is durable on the follower.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub flush_lsn: Lsn,
    /// End of the WAL that the follower has replayed.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub replay_lsn: Lsn,
    /// Time since the follower's last message.
    pub silent_ms: u64,
    /// Oldest transaction, with its epoch, whose rows the follower's queries need (`hot_standby_feedback`).
    pub xmin: Option<String>,
    /// Oldest transaction, with its epoch, whose catalog rows the follower needs.
    pub catalog_xmin: Option<String>,
}

impl FollowerJson {
    /// The state of `follower` at `now`.
    pub fn new(follower: &FollowerStatus, now: Instant) -> Self {
        let transaction = |xid: u64| (xid > 0).then(|| xid.to_string());
        let [write_lsn, flush_lsn, replay_lsn] = follower.confirmed;
        Self {
            name: follower.name.clone(),
            application: follower.application.clone(),
            slot: follower.slot.clone(),
            sent_lsn: follower.sent_lsn,
            write_lsn,
            flush_lsn,
            replay_lsn,
            silent_ms: now.since(follower.heard).as_millis() as u64,
            xmin: transaction(follower.feedback.xmin),
            catalog_xmin: transaction(follower.feedback.catalog_xmin),
        }
    }
}

/// Body of `PUT /v1/logs/{cluster}/{branch}/consumers/{name}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetConsumer {
    /// The consumer needs no WAL below this position.
    #[serde(with = "text")]
    pub confirmed_lsn: Lsn,
}

/// Whether a log takes part in votes and appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum LogState {
    /// The log takes part.
    Serving,
    /// A disk operation failed; read-only until the process is restarted.
    Failed,
}

/// A membership configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfigurationJson {
    /// Raised by 1 at each change.
    pub generation: u32,
    pub members: Vec<MemberJson>,
    /// Only in a joint configuration: the future members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_members: Option<Vec<MemberJson>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberJson {
    pub member: u32,
    #[serde(with = "text")]
    #[schemars(with = "String")]
    pub disk: DiskId,
    /// `host:port` of the member's append protocol.
    pub address: String,
}

/// Body of `PUT /v1/logs/{cluster}/{branch}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateLog {
    /// PostgreSQL's `system_identifier`.
    #[serde(with = "text")]
    pub system_id: u64,
    /// The major version of PostgreSQL that writes the log; absent for 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres_major: Option<u32>,
    /// Size of PostgreSQL's WAL segments.
    pub segment_bytes: u64,
    /// Start of the segment in which the base backup ends.
    #[serde(with = "text")]
    pub start_lsn: Lsn,
    /// PostgreSQL timeline at `start_lsn`.
    pub timeline: u32,
    /// Largest transaction id at `start_lsn`, with its epoch.
    #[serde(with = "text")]
    pub max_full_xid: u64,
    /// The members; the safekeeper's own disk is among them.
    pub configuration: ConfigurationJson,
    /// The shards whose pages as of `start_lsn` are on object storage. WAL is kept for each of them until the shard has that WAL
    /// there, too. Without shards, writers start from a base backup, and all WAL behind it is kept.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<u32>,
}

/// Body of `POST /v1/logs/{cluster}/{branch}/fence`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fence {
    /// The term that is granted.
    pub term: u64,
    /// The writer that gets the term.
    #[serde(with = "text")]
    pub writer: WriterId,
}

/// The answer to a [`Fence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Fenced {
    pub term: u64,
    #[serde(with = "text")]
    #[schemars(with = "String")]
    pub writer: WriterId,
    /// Durable end of the log.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub flush_lsn: Lsn,
    /// The ballot that wrote the end of the log.
    pub last_ballot: BallotJson,
    /// Generation of the safekeeper's configuration: the fence counts only for majorities of this generation.
    pub generation: u32,
    /// How long the read leases that the safekeeper promised to earlier writers still run.
    pub promise_remaining_ms: u64,
}

/// The number of an election: a term, and an attempt of its writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct BallotJson {
    pub term: u64,
    pub attempt: u32,
}

/// Answer of `PUT /v1/logs/{cluster}/{branch}/membership`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipChanged {
    /// The generation that is durable now.
    pub generation: u32,
}

/// Body of every answer that is not a success.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Failure {
    /// The cause, for programs: a fixed word.
    pub error: String,
    /// The cause, for people.
    pub message: String,
}

impl From<&Member> for MemberJson {
    fn from(member: &Member) -> Self {
        Self { member: member.member.0, disk: member.disk, address: member.address.clone() }
    }
}

impl From<MemberJson> for Member {
    fn from(member: MemberJson) -> Self {
        Self { member: MemberId(member.member), disk: member.disk, address: member.address }
    }
}

impl From<&Configuration> for ConfigurationJson {
    fn from(configuration: &Configuration) -> Self {
        let members = |members: &Vec<Member>| members.iter().map(MemberJson::from).collect();
        Self {
            generation: configuration.generation.0,
            members: members(&configuration.members),
            new_members: configuration.new_members.as_ref().map(members),
        }
    }
}

impl From<ConfigurationJson> for Configuration {
    fn from(configuration: ConfigurationJson) -> Self {
        let members = |members: Vec<MemberJson>| members.into_iter().map(Member::from).collect();
        Self {
            generation: Generation(configuration.generation),
            members: members(configuration.members),
            new_members: configuration.new_members.map(members),
        }
    }
}

impl From<Ballot> for BallotJson {
    fn from(ballot: Ballot) -> Self {
        Self { term: ballot.term.0, attempt: ballot.attempt.0 }
    }
}

impl From<BallotJson> for Ballot {
    fn from(ballot: BallotJson) -> Self {
        Self { term: Term(ballot.term), attempt: Attempt(ballot.attempt) }
    }
}

impl fmt::Display for BallotJson {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Ballot::from(*self).fmt(f)
    }
}

impl LogStatus {
    /// The status of an open log.
    pub fn new(
        identity: &AcceptorIdentity,
        timelines: &TimelineHistory,
        status: &logstore::LogStatus,
        (feeds, now): (&Feeds, Instant),
        followers: Vec<FollowerJson>,
        (writer_silent, promise_remaining): (Option<Duration>, Duration),
    ) -> Self {
        let acceptor = &status.acceptor;
        Self {
            cluster: identity.log.cluster,
            branch: identity.log.branch,
            state: if status.disk_failed { LogState::Failed } else { LogState::Serving },
            system_id: identity.system.0,
            postgres_major: identity.major.stated(),
            segment_bytes: identity.segment_bytes,
            start_lsn: identity.start.record_end,
            term: acceptor.ballot.term.0,
            attempt: acceptor.ballot.attempt.0,
            writer: acceptor.writer,
            configuration: ConfigurationJson::from(&acceptor.configuration),
            flush_lsn: acceptor.flush.record_end,
            commit_lsn: acceptor.commit_lsn,
            oldest_lsn: acceptor.oldest_lsn,
            timeline: acceptor.flush.timeline.0,
            max_full_xid: acceptor.flush.max_full_xid,
            timelines: timelines
                .0
                .iter()
                .map(|entry| TimelineJson { timeline: entry.timeline.0, start_lsn: entry.start_lsn })
                .collect(),
            consumers: status
                .consumers
                .iter()
                .map(|consumer| ConsumerJson { name: consumer.name.clone(), confirmed_lsn: consumer.confirmed_lsn })
                .collect(),
            shards: status.shards.iter().map(|shard| ShardJson::new(shard, acceptor.commit_lsn, feeds, now)).collect(),
            followers,
            segments: status.segments,
            damaged_segments: status.damaged.iter().map(|start| logstore::segment_file_name(*start)).collect(),
            disk_full: status.disk_full,
            writer_silent_ms: writer_silent.map(|silent| silent.as_millis() as u64),
            promise_remaining_ms: promise_remaining.as_millis() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The form that `docs/reference/admin-api.md` shows, and that other programs send.
    #[test]
    fn bodies_have_the_documented_form() {
        let text = r#"{"system_id":"7300000000000000001","segment_bytes":16777216,"start_lsn":"0/1000000","timeline":1,
            "max_full_xid":"750","configuration":{"generation":1,"members":[
            {"member":1,"disk":"00010203-0405-0607-0809-0a0b0c0d0e0f","address":"sk-1:7001"}]}}"#;
        let create: CreateLog = serde_json::from_str(text).unwrap();
        assert_eq!((Lsn(0x100_0000), 7_300_000_000_000_000_001), (create.start_lsn, create.system_id));
        assert_eq!(text.replace([' ', '\n'], ""), serde_json::to_string(&create).unwrap());
        let configuration = Configuration::from(create.configuration.clone());
        assert_eq!(create.configuration, ConfigurationJson::from(&configuration));

        let with_shards = text.replacen("\"timeline\"", "\"shards\":[0,7],\"timeline\"", 1);
        assert_eq!(vec![0, 7], serde_json::from_str::<CreateLog>(&with_shards).unwrap().shards);
        let unknown = text.replacen("\"timeline\"", "\"time_line\":1,\"timeline\"", 1);
        assert!(serde_json::from_str::<CreateLog>(&unknown).is_err());
        let bad = serde_json::from_str::<Fence>(r#"{"term":1,"writer":"nobody"}"#).unwrap_err();
        assert!(bad.to_string().contains("not a UUID"), "{bad}");
    }
}

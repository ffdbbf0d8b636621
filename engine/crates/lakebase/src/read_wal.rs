//! The command `lakebase read-wal`: tells `history --table` and `revert` which transactions wrote where.
//!
//! It runs beside a primary, with its certificate, and streams WAL from the safekeepers, which also serve their archive. It needs
//! no session of the primary, no slot and no file. The first line of the output is a [`Reply::Log`]. Then each line of the input
//! is a [`Request`], and is answered with one line. Knows nothing about tables. Read next: `read_wal/stretch.rs`.

mod follower;
mod stretch;

use std::{error::Error, io::Write, path::PathBuf};

use identity::{Tls, TlsFiles};
use pgtypes::{LogId, Lsn};
use serde::{Deserialize, Serialize};

use self::{
    follower::Follower,
    stretch::{Stretch, StretchReader, Wanted},
};
use crate::{CommandResult, LogArguments};

type Outcome<T> = Result<T, Box<dyn Error>>;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    log: LogArguments,
    #[arg(long)]
    ca: PathBuf,
    #[arg(long)]
    certificate: PathBuf,
    #[arg(long)]
    key: PathBuf,
    /// Their replication ports, as HOST:PORT
    #[arg(required = true)]
    safekeepers: Vec<String>,
}

/// Asks for the records that end at or before `end`, from the segment that has the position `within` on.
#[derive(Deserialize)]
struct Request {
    within: u64,
    end: u64,
    wanted: Wanted,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Reply {
    /// The log is committed up to `end`.
    Log {
        end: u64,
    },
    Stretch(Stretch),
    Failure(String),
}

struct Safekeepers {
    addresses: Vec<String>,
    log: LogId,
    tls: Tls,
}

pub(crate) fn run(Arguments { log, ca, certificate, key, safekeepers }: Arguments) -> CommandResult {
    let tls = Tls::load(TlsFiles { ca, certificate, key })?;
    let log = LogId { cluster: log.cluster, branch: log.branch };
    let mut safekeepers = Safekeepers { addresses: safekeepers, log, tls };
    answer(&safekeepers.ask(|follower| Ok(Reply::Log { end: follower.log_end()?.0 })))?;
    for line in std::io::stdin().lines() {
        let request: Request = serde_json::from_str(&line?)?;
        answer(&safekeepers.ask(|follower| read_stretch(follower, &request).map(Reply::Stretch)))?;
    }
    Ok(())
}

impl Safekeepers {
    /// Returns the answer of the first safekeeper that has one, which is asked first from then on.
    fn ask(&mut self, question: impl Fn(&mut Follower) -> Outcome<Reply>) -> Reply {
        let mut reasons = Vec::new();
        for _ in 0..self.addresses.len() {
            let address = &self.addresses[0];
            match Follower::connect(address, self.log, &self.tls).and_then(|mut follower| question(&mut follower)) {
                Ok(reply) => return reply,
                Err(error) => reasons.push(error.to_string()),
            }
            self.addresses.rotate_left(1);
        }
        reasons.dedup();
        Reply::Failure(reasons.join("; "))
    }
}

/// Goes back by further segments until one has the start of a record that ends in time.
fn read_stretch(follower: &mut Follower, request: &Request) -> Outcome<Stretch> {
    let segment_bytes = follower.segment_bytes()?;
    let mut begin = Lsn(request.within).floor(segment_bytes);
    loop {
        let mut reader = StretchReader::new(begin, segment_bytes, request.wanted);
        follower.stream(begin, Lsn(request.end), |bytes| reader.feed(bytes))?;
        if let Some(stretch) = reader.finish() {
            return Ok(stretch);
        }
        begin = Lsn(begin.0.checked_sub(segment_bytes).ok_or("the log has no record before that position")?);
    }
}

fn answer(reply: &Reply) -> CommandResult {
    let mut line = serde_json::to_vec(reply)?;
    line.push(b'\n');
    Ok(std::io::stdout().write_all(&line)?)
}

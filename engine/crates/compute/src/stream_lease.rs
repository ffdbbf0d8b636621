//! `max-loss.toml`, and the thread that renews the stream's lease with the shipper while this agent is the primary.
//!
//! The proposer holds commits back without that lease. The rule and its reasons are in `backup-stream/src/lease.rs`.

use std::{
    error::Error,
    io,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use backup_stream::{LIMITS_MS, Lease};
use identity::Tls;
use pgtypes::{BranchId, Instant};
use reqwest::blocking::Client;
use serde::Deserialize;

use crate::status::{Role, Status};

/// Beside the configuration file. Not in it, because an older engine would refuse that file.
const FILE: &str = "max-loss.toml";
/// How often the file is read, and the lease is renewed.
const RENEW_INTERVAL: Duration = Duration::from_millis(250);
/// The same for a new primary without a lease, whose first commit waits for it.
const WAITING_INTERVAL: Duration = Duration::from_millis(50);
/// The same without the file.
const UNUSED_INTERVAL: Duration = Duration::from_secs(2);
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// A primary that has just begun lacks the lease for a moment, which is not reported.
const GRACE: Duration = Duration::from_secs(2);

/// The contents of [`FILE`].
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
struct Declared {
    limit_ms: u32,
    /// `host:port` of the shipper's admin port.
    shipper: String,
}

/// The shipper's answer to `POST /v1/lease`.
#[derive(Deserialize)]
struct Lent {
    left_ms: u64,
    trouble: Option<String>,
}

struct Renewer {
    file: PathBuf,
    branch: BranchId,
    tls: Option<Tls>,
    status: Status,
    declared: Option<Declared>,
    is_file_bad: bool,
    lease: Lease,
    /// The HTTP client for the shipper. A failed request drops it, so that the next one uses a renewed certificate.
    client: Option<Client>,
    /// When this agent last needed no lease.
    free_at: Instant,
}

/// Puts the file beside `config_file` into force, and starts the thread that follows it.
///
/// # Errors
/// Says what is wrong with the file.
pub fn start(config_file: &Path, branch: BranchId, tls: Option<Tls>, status: Status) -> Result<(), String> {
    let file = config_file.with_file_name(FILE);
    let (declared, lease, free_at) = (read(&file)?, Lease::default(), driver::now());
    let mut renewer = Renewer { file, branch, tls, status, declared, is_file_bad: false, lease, client: None, free_at };
    renewer.publish(None);
    let renewing = thread::Builder::new().name("stream-lease".to_owned()).spawn(move || {
        loop {
            thread::sleep(renewer.round());
        }
    });
    renewing.map(drop).map_err(|error| format!("start the thread of the stream's lease: {error}"))
}

impl Renewer {
    /// Returns the pause before the next round.
    fn round(&mut self) -> Duration {
        self.follow_file();
        let is_primary = self.status.fields().role == Role::Primary;
        let Some(declared) = self.declared.clone().filter(|_| is_primary) else {
            self.free_at = driver::now();
            self.publish(None);
            return if self.declared.is_some() { 2 * WAITING_INTERVAL } else { UNUSED_INTERVAL };
        };
        let asked = driver::now();
        let trouble = match self.ask(&declared) {
            Ok(Lent { left_ms, trouble }) => {
                self.lease.handle_answer(asked, Duration::from_millis(left_ms), driver::now());
                trouble.unwrap_or_else(|| "the stream is further behind".to_owned())
            }
            Err(error) => {
                let cause = std::iter::successors(Some(&*error), |&error| error.source()).last().unwrap_or(&*error);
                format!("the shipper at {} cannot be asked: {cause}", declared.shipper)
            }
        };
        let now = driver::now();
        let is_valid = now < self.lease.until;
        let is_new = now.since(self.free_at) < GRACE;
        self.publish((!is_valid && !is_new).then_some(trouble));
        if !is_valid && is_new { WAITING_INTERVAL } else { RENEW_INTERVAL }
    }

    /// A file that cannot be read changes nothing.
    fn follow_file(&mut self) {
        let found = read(&self.file);
        let was_bad = std::mem::replace(&mut self.is_file_bad, found.is_err());
        match found {
            Ok(declared) if declared != self.declared => {
                let limit_ms = declared.as_ref().map_or(0, |declared| declared.limit_ms);
                tracing::info!(limit_ms, "maxLoss has changed");
                self.lease.until = self.lease.until.min(driver::now().after(Duration::from_millis(limit_ms.into())));
                self.declared = declared;
            }
            Err(error) if !was_bad => tracing::warn!("maxLoss stays as it is: {error}"),
            _ => {}
        }
    }

    fn ask(&mut self, declared: &Declared) -> Result<Lent, Box<dyn Error>> {
        let client = self.client.take().map_or_else(|| self.connect(), Ok)?;
        let url = format!("{}://{}/v1/lease", if self.tls.is_some() { "https" } else { "http" }, declared.shipper);
        let question = serde_json::json!({"branch": self.branch.to_string(), "limit_ms": declared.limit_ms});
        let response = client.post(url).json(&question).send()?;
        if !response.status().is_success() {
            return Err(format!("{} {}", response.status(), response.text()?.trim()).into());
        }
        let lent = response.json()?;
        self.client = Some(client);
        Ok(lent)
    }

    fn connect(&self) -> reqwest::Result<Client> {
        identity::install_tls_provider();
        let builder = Client::builder().timeout(ANSWER_LIMIT).no_proxy();
        match &self.tls {
            Some(tls) => builder.tls_backend_preconfigured((*tls.client_config()).clone()),
            None => builder.tls_certs_only([]),
        }
        .build()
    }

    /// Gives the lease to the proposer, and only then lets the status say that the limit is obeyed.
    fn publish(&self, held: Option<String>) {
        self.status.proposer().set_stream_lease(self.declared.as_ref().map(|_| self.lease.until));
        let mut fields = self.status.fields();
        fields.max_loss_ms = self.declared.as_ref().map(|declared| declared.limit_ms);
        match (&fields.commits_held, &held) {
            (None, Some(why)) => tracing::warn!(
                "commits wait because of maxLoss: {why}; repair the stream, or remove backup.maxLoss if no standby is being promoted"
            ),
            (Some(_), None) => tracing::info!("commits no longer wait because of maxLoss"),
            _ => {}
        }
        self.status.show_commits_held(held.is_some());
        fields.commits_held = held;
    }
}

fn read(file: &Path) -> Result<Option<Declared>, String> {
    let declared = match std::fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|error| error.to_string()).and_then(|text| member_files::from_toml(&text)),
    };
    let checked = declared.and_then(|declared: Declared| match LIMITS_MS.contains(&declared.limit_ms) {
        true => Ok(Some(declared)),
        false => Err(format!("limit_ms must be between {} and {}", LIMITS_MS.start(), LIMITS_MS.end())),
    });
    checked.map_err(|error| format!("{}: {error}", file.display()))
}

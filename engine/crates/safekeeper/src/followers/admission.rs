//! Admission of followers: who a follower is, and which log it wants, from TLS, startup packet, certificate or password.
//!
//! Knows nothing about replication commands.

use std::{path::PathBuf, sync::Arc, time::Duration};

use admin::Notices;
use driver::{Connection, Detached};
use identity::{Call, FollowerTls, NotAllowed, Scope, Tls, peer_of};
use pgtypes::LogId;
use wire::postgres::{
    ErrorReply, FrontendMessage, MessageReader, ProtocolError, Reply, Startup, StartupMessage, options_setting,
    scram::{self, ChannelBinding, ScramError, Verifier},
    sqlstate,
};

use super::{FollowerMetrics, SessionError, SlotLimits, inbound, users};

/// Most time from the first byte to the end of the login (PostgreSQL's `authentication_timeout`).
const LOGIN_LIMIT: Duration = Duration::from_secs(60);
/// Setting in the startup parameter `options` that names the log: `-c lakebase.log=<cluster>/<branch>`.
const LOG_SETTING: &str = "lakebase.log";

/// What all cores of a process share to let followers in.
pub struct Admission {
    tls: Option<Tls>,
    users_file: Option<PathBuf>,
    pub(super) limits: SlotLimits,
    pub(super) metrics: FollowerMetrics,
    notices: Notices,
    /// The secret from which verifiers are made up for users that do not exist.
    mock_secret: [u8; 32],
}

/// The logs that followers can choose from.
pub struct OfferedLogs {
    /// All logs of the process.
    pub all: Vec<LogId>,
    /// The log of followers that name none.
    pub default: Option<LogId>,
}

/// A follower that was let in.
pub struct Admitted {
    pub(super) connection: Connection,
    pub(super) messages: MessageReader,
    /// The log that the follower wants; the core that owns the log must serve it.
    pub log: LogId,
    /// The follower's user, or the member in its certificate.
    pub name: String,
    pub(super) application: String,
}

/// A follower on its way from one core to another.
pub struct AdmittedDetached {
    connection: Detached,
    messages: MessageReader,
    /// The log that the follower wants.
    pub log: LogId,
    name: String,
    application: String,
}

impl Admitted {
    /// Takes the follower off this core.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn detach(self) -> std::io::Result<AdmittedDetached> {
        let Admitted { connection, messages, log, name, application } = self;
        Ok(AdmittedDetached { connection: connection.detach()?, messages, log, name, application })
    }
}

impl AdmittedDetached {
    /// Takes the follower over, on the core that calls this.
    ///
    /// # Errors
    /// The driver refuses the connection.
    pub fn attach(self) -> std::io::Result<Admitted> {
        let AdmittedDetached { connection, messages, log, name, application } = self;
        Ok(Admitted { connection: connection.attach()?, messages, log, name, application })
    }
}

/// Why a login ended without success.
enum Refusal {
    /// The client must be told.
    Told(ErrorReply),
    /// Nothing can be said to the client any more.
    Broken(SessionError),
    /// The client left by itself, or asked for nothing that is served.
    Left,
}

impl Refusal {
    fn told(code: &'static str, message: impl Into<String>) -> Self {
        Refusal::Told(ErrorReply::fatal(code, message))
    }
}

impl From<std::io::Error> for Refusal {
    fn from(error: std::io::Error) -> Self {
        Refusal::Broken(error.into())
    }
}

impl From<ProtocolError> for Refusal {
    fn from(error: ProtocolError) -> Self {
        Refusal::told(sqlstate::PROTOCOL_VIOLATION, error.to_string())
    }
}

impl From<ScramError> for Refusal {
    fn from(error: ScramError) -> Self {
        Refusal::told(sqlstate::PROTOCOL_VIOLATION, error.to_string())
    }
}

/// A connection during the login.
struct Login {
    connection: Connection,
    messages: MessageReader,
    /// The TLS settings for followers, once the connection is encrypted.
    tls: Option<FollowerTls>,
}

/// What the startup packet asks for.
struct StartupRequest {
    startup: Startup,
    /// User name without the log that may be part of it.
    user: String,
    /// The log that the client wants. An error is told only to a client that may follow, so that strangers do not learn which
    /// logs exist.
    log: Result<LogId, ErrorReply>,
    /// Whether this safekeeper has the log.
    exists: bool,
}

impl Admission {
    /// Followers are let in by certificates of `tls`, and by verifiers in `users_file`. Without either (TLS switched off for
    /// development), all are let in.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn new(
        tls: Option<Tls>,
        users_file: Option<PathBuf>,
        limits: SlotLimits,
        metrics: FollowerMetrics,
    ) -> std::io::Result<Arc<Self>> {
        let mut mock_secret = [0; 32];
        getrandom::fill(&mut mock_secret).map_err(|error| std::io::Error::other(error.to_string()))?;
        Ok(Arc::new(Self { tls, users_file, limits, metrics, notices: Notices::default(), mock_secret }))
    }

    /// Whether `problem` was not logged lately.
    pub(super) fn is_new(&self, problem: &str) -> bool {
        self.notices.is_new(problem, driver::now())
    }

    /// Runs a login to its end. A refusal is told to the client, and logged once for each client and cause.
    pub(super) async fn admit(
        &self,
        connection: Connection,
        logs: impl AsyncFnOnce() -> OfferedLogs,
        has_place: impl Fn() -> bool,
    ) -> Option<Admitted> {
        let mut who =
            connection.peer_address().map_or_else(|_| "unknown".to_owned(), |address| address.ip().to_string());
        let result = driver::timeout(LOGIN_LIMIT, self.log_in(connection, logs, has_place, &mut who)).await;
        let error = match result {
            Some(Ok(admitted)) => return Some(admitted),
            Some(Err(Refusal::Left)) => return None,
            Some(Err(Refusal::Told(reply))) => SessionError::Refused(reply.message),
            Some(Err(Refusal::Broken(error))) => error,
            None => SessionError::Refused(format!("no login within {LOGIN_LIMIT:?}")),
        };
        self.metrics.refused.inc();
        if self.is_new(&format!("follower {who}: {error}")) {
            tracing::warn!(follower = who, %error, "follower was not let in");
        }
        None
    }

    async fn log_in(
        &self,
        connection: Connection,
        logs: impl AsyncFnOnce() -> OfferedLogs,
        has_place: impl Fn() -> bool,
        who: &mut String,
    ) -> Result<Admitted, Refusal> {
        let login = Login { connection, messages: MessageReader::new(), tls: None };
        let (mut login, startup) = login.startup(self.tls.as_ref()).await?;
        if let Some(user) = startup.parameter("user") {
            *who = format!("{user} at {who}");
        }
        let result = async {
            let requested = read_request(startup, login.certified_log(), &logs().await)?;
            let name = self.authenticate(&mut login, &requested).await?;
            // Only clients that may follow get a place: otherwise strangers could take all places.
            if !has_place() {
                return Err(Refusal::told(sqlstate::TOO_MANY_CONNECTIONS, "sorry, too many followers already"));
            }
            let application = requested.startup.parameter("application_name").unwrap_or_default().to_owned();
            let log = requested.log.map_err(Refusal::Told)?;
            if !requested.exists {
                return Err(Refusal::told(
                    sqlstate::INVALID_CATALOG_NAME,
                    format!("log \"{log}\" does not exist here"),
                ));
            }
            Ok((log, name, application))
        };
        match result.await {
            Ok((log, name, application)) => {
                Ok(Admitted { connection: login.connection, messages: login.messages, log, name, application })
            }
            Err(refusal) => Err(login.refuse(refusal).await),
        }
    }

    /// Checks who the client is; returns its name.
    async fn authenticate(&self, login: &mut Login, requested: &StartupRequest) -> Result<String, Refusal> {
        let unknown: Vec<&str> = requested.startup.unknown_extensions().collect();
        if requested.startup.minor > 0 || !unknown.is_empty() {
            let mut reply = Reply::new();
            reply.negotiate_version(unknown.into_iter());
            login.send(reply).await?;
        }
        if self.tls.is_some() && login.tls.is_none() {
            let reply = ErrorReply::fatal(sqlstate::INVALID_AUTHORIZATION, "connections without TLS are not let in")
                .with_detail("Set sslmode to require or better verify-full.");
            return Err(Refusal::Told(reply));
        }
        let certified = login.connection.peer_certificate().map(|certificate| {
            let peer = peer_of(&certificate).map_err(NotAllowed::from)?;
            // A request without a log is refused later. Its sender is told why if its role may follow.
            let log = requested.log.as_ref().ok().copied().or(login.certified_log());
            peer.authorize(Call::Replicate, log.map_or(Scope::WholeLakebase(peer.cluster), Scope::Log)).map(|()| peer)
        });
        if let Some(Ok(peer)) = certified {
            return Ok(peer.name);
        }
        let Some(users_file) = &self.users_file else {
            return match certified {
                // TLS is off by the development flag, and so is the check of identities.
                None if self.tls.is_none() => Ok(requested.user.clone()),
                None | Some(Ok(_)) => Err(Refusal::told(
                    sqlstate::INVALID_AUTHORIZATION,
                    "a client certificate is required: no users file is configured for passwords",
                )),
                Some(Err(why)) => Err(Refusal::told(sqlstate::INVALID_AUTHORIZATION, why.to_string())),
            };
        };
        let (path, user) = (users_file.clone(), requested.user.clone());
        let found = driver::unblock(move || users::find(&path, &user)).await;
        let verifier = match found {
            Ok(verifier) => verifier,
            Err(error) => {
                // The client is not told what is wrong with the safekeeper's files: to the client, it looks like a wrong
                // password.
                if self.is_new(&format!("users file: {error}")) {
                    tracing::error!(%error, "the users file of followers cannot be used");
                }
                None
            }
        };
        let verifier = verifier.unwrap_or_else(|| Verifier::mock(&requested.user, &self.mock_secret));
        login.scram(verifier, &requested.user).await?;
        Ok(requested.user.clone())
    }
}

/// Finds the log that the client wants, from the first of: the setting in `options`, the part of the user name behind `@`, the
/// log in its certificate, the default log, the only log of the process.
fn read_request(startup: Startup, certified: Option<LogId>, logs: &OfferedLogs) -> Result<StartupRequest, Refusal> {
    let Some(name) = startup.parameter("user").filter(|name| !name.is_empty()) else {
        return Err(Refusal::told(sqlstate::INVALID_AUTHORIZATION, "no user name specified in startup packet"));
    };
    if !startup.is_physical_replication() {
        return Err(Refusal::Told(
            ErrorReply::fatal(sqlstate::FEATURE_NOT_SUPPORTED, "a safekeeper serves physical replication only")
                .with_detail("Connect with replication=true, as standbys and pg_receivewal do."),
        ));
    }
    let (user, in_name) = match name.split_once('@') {
        Some((user, log)) => (user.to_owned(), Some(log.to_owned())),
        None => (name.to_owned(), None),
    };
    let in_options = startup.parameter("options").and_then(|options| options_setting(options, LOG_SETTING));
    let log = choose(in_options.or(in_name), certified.or(logs.default), &logs.all);
    let exists = log.as_ref().is_ok_and(|log| logs.all.contains(log));
    Ok(StartupRequest { startup, user, log, exists })
}

fn choose(named: Option<String>, implied: Option<LogId>, logs: &[LogId]) -> Result<LogId, ErrorReply> {
    let error = |message: String| ErrorReply::fatal(sqlstate::INVALID_CATALOG_NAME, message);
    match (named, implied, logs) {
        (Some(text), ..) => {
            text.parse().map_err(|_| error(format!("\"{text}\" does not name a log: expected <cluster>/<branch>")))
        }
        (None, Some(log), _) | (None, None, &[log]) => Ok(log),
        (None, None, []) => Err(error("this safekeeper has no log".to_owned())),
        (None, None, _) => {
            let detail =
                format!("Add options='-c {LOG_SETTING}=<cluster>/<branch>', or user=<name>@<cluster>/<branch>.");
            Err(error("this safekeeper has more than one log: say which to follow".to_owned()).with_detail(detail))
        }
    }
}

impl Login {
    /// The log of the branch that the client's certificate is restricted to.
    fn certified_log(&self) -> Option<LogId> {
        // `authenticate` reports a certificate that names no member.
        let peer = peer_of(&self.connection.peer_certificate()?).ok()?;
        Some(LogId { cluster: peer.cluster, branch: peer.branch? })
    }

    /// Reads up to the startup packet, and encrypts the connection when the client asks for it.
    async fn startup(mut self, tls: Option<&Tls>) -> Result<(Login, Startup), Refusal> {
        // Each request may come once: `ProcessStartupPacket` does not answer them again either.
        let (mut asked_tls, mut asked_gss) = (false, false);
        loop {
            match self.next_startup().await {
                Ok(StartupMessage::SslRequest) if !asked_tls && self.tls.is_none() => {
                    asked_tls = true;
                    match tls {
                        Some(tls) => self = self.encrypt(tls.follower()).await?,
                        None => self.send_bytes(b"N".to_vec()).await?,
                    }
                }
                Ok(StartupMessage::GssEncryptionRequest) if !asked_gss && self.tls.is_none() => {
                    asked_gss = true;
                    self.send_bytes(b"N".to_vec()).await?;
                }
                Ok(StartupMessage::Startup(startup)) => return Ok((self, startup)),
                Ok(StartupMessage::CancelRequest) => return Err(Refusal::Left),
                Ok(_) => {
                    let refusal = Refusal::told(sqlstate::PROTOCOL_VIOLATION, "encryption was negotiated already");
                    return Err(self.refuse(refusal).await);
                }
                Err(refusal) => return Err(self.refuse(refusal).await),
            }
        }
    }

    /// Tells the client why it is not let in.
    async fn refuse(self, refusal: Refusal) -> Refusal {
        if let Refusal::Told(reply) = &refusal {
            let (mut reader, mut writer) = self.connection.into_split();
            inbound::refuse(&mut reader, &mut writer, reply).await;
        }
        refusal
    }

    async fn encrypt(mut self, tls: FollowerTls) -> Result<Login, Refusal> {
        // Bytes behind the request were sent before the encryption, so they need not come from the client
        // (CVE-2021-23214).
        if !self.messages.is_empty() {
            let refusal = Refusal::told(sqlstate::PROTOCOL_VIOLATION, "received unencrypted data after SSL request");
            return Err(self.refuse(refusal).await);
        }
        self.send_bytes(b"S".to_vec()).await?;
        let connection = self.connection.upgrade_server(tls.config.clone()).await?;
        Ok(Login { connection, messages: self.messages, tls: Some(tls) })
    }

    async fn next_startup(&mut self) -> Result<StartupMessage, Refusal> {
        loop {
            if let Some(message) = self.messages.next_startup()? {
                return Ok(message);
            }
            self.receive().await?;
        }
    }

    async fn receive(&mut self) -> Result<(), Refusal> {
        let (result, buffer) = self.connection.read(self.messages.take_buffer()).await;
        self.messages.return_buffer(buffer);
        // Port checks connect and leave without a word: that is not worth a line in the log.
        if result? == 0 { Err(Refusal::Left) } else { Ok(()) }
    }

    async fn send(&mut self, reply: Reply) -> Result<(), Refusal> {
        self.send_bytes(reply.into_bytes()).await
    }

    async fn send_bytes(&mut self, bytes: Vec<u8>) -> Result<(), Refusal> {
        let (result, _) = self.connection.write_all(bytes).await;
        Ok(result?)
    }

    async fn scram(&mut self, verifier: Verifier, user: &str) -> Result<(), Refusal> {
        let hash = self.tls.as_ref().and_then(|tls| tls.certificate_hash.clone());
        let (mechanisms, binding): (&[&str], _) = match &hash {
            Some(hash) => (&[scram::MECHANISM_PLUS, scram::MECHANISM], ChannelBinding::Offered(hash)),
            None => (&[scram::MECHANISM], ChannelBinding::None),
        };
        let mut reply = Reply::new();
        reply.authentication_sasl(mechanisms);
        self.send(reply).await?;

        let mut nonce = [0; scram::NONCE_BYTES];
        getrandom::fill(&mut nonce).map_err(|error| std::io::Error::other(error.to_string()))?;
        let answer = self.authentication_message().await?;
        let (mechanism, first) = scram::initial_response(&answer)?;
        let (exchange, challenge) = scram::start(mechanism, first, verifier, &nonce, binding)?;
        let mut reply = Reply::new();
        reply.authentication_sasl_continue(&challenge);
        self.send(reply).await?;

        let answer = self.authentication_message().await?;
        let proof = exchange.finish(&answer).map_err(|error| match error {
            ScramError::WrongPassword => {
                Refusal::told(sqlstate::INVALID_PASSWORD, format!("password authentication failed for user \"{user}\""))
            }
            broken => broken.into(),
        })?;
        let mut reply = Reply::new();
        reply.authentication_sasl_final(&proof);
        self.send(reply).await
    }

    async fn authentication_message(&mut self) -> Result<Vec<u8>, Refusal> {
        while !self.messages.is_message_ready() {
            self.receive().await?;
        }
        match self.messages.next()? {
            Some(FrontendMessage::Authentication(data)) => Ok(data.to_vec()),
            // A client that asks its user for a password only when one is needed connects without it first, and leaves here.
            Some(FrontendMessage::Terminate) => Err(Refusal::Left),
            _ => Err(Refusal::told(sqlstate::PROTOCOL_VIOLATION, "expected SASL response")),
        }
    }
}

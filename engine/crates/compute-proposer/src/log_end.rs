//! Commits the end of a log whose term is granted to no writer, by an election that no PostgreSQL follows.
//!
//! Safekeepers hear of a commit after the client does, and only an election tells them of a killed writer's last ones. This one
//! stands as the nil writer, so safekeepers refuse it in every term of a real writer, and the fence stays as it is. Its session
//! has no WAL to append, and shares nothing with the agent's own.

use std::{io, sync::Arc, time::Duration};

use consensus::{Configuration, Grant, HEARTBEAT_INTERVAL, LogEnd};
use driver::{now, oneshot, start_core};
use pgtypes::{Incarnation, Lsn, Term, WriterId};
use prometheus_client::registry::Registry;

use crate::{
    link::Greeting,
    metrics::ProposerMetrics,
    session::{Session, SessionContext, random},
    view::ProposerView,
};

/// An election that is not decided by then is given up.
const ELECTION_LIMIT: Duration = Duration::from_secs(10);

/// Why the end of the log was not committed.
#[derive(Debug, thiserror::Error)]
pub enum LogEndError {
    /// The election did not begin.
    #[error("begin the election: {0}")]
    Start(#[from] io::Error),
    /// A writer has this term or a later one, or another call has overtaken this one.
    #[error("the term belongs to a writer, or is over")]
    Fenced,
    /// The election was not decided in time.
    #[error("no majority of the safekeepers has confirmed the end of the log in this term")]
    NoMajority,
}

/// Holds the election in `term`, on a thread of its own. Returns the end of the log, which is committed then.
///
/// # Errors
/// See [`LogEndError`]. The call may be repeated.
pub async fn commit_log_end(greeting: Greeting, term: Term, members: Configuration) -> Result<Lsn, LogEndError> {
    let incarnation = Incarnation(random().map_err(|error| io::Error::other(error.to_string()))?);
    let (reply, answer) = oneshot::channel();
    start_core("log-end", move || async move {
        let _caller_gone = reply.send(elect(greeting, term, incarnation, members).await);
    })?;
    answer.await.map_err(|_| io::Error::other("its thread has ended"))?
}

async fn elect(
    greeting: Greeting,
    term: Term,
    incarnation: Incarnation,
    members: Configuration,
) -> Result<Lsn, LogEndError> {
    let view = Arc::new(ProposerView::default());
    let metrics = ProposerMetrics::register(&mut Registry::default(), view.clone());
    let context = SessionContext { greeting, on_event: Arc::new(|_, _| {}), view: view.clone(), metrics };
    let grant = Grant { term, writer: WriterId::default() };
    let session = Session::start(0, context, grant, incarnation, members, false, LogEnd::default());
    let deadline = now().after(ELECTION_LIMIT);
    let result = loop {
        let end = view.commit_lsn();
        // Also after the decision: the next heartbeat tells the safekeepers of it.
        driver::sleep(HEARTBEAT_INTERVAL).await;
        if end != Lsn::INVALID {
            break Ok(end);
        } else if session.is_fenced() {
            break Err(LogEndError::Fenced);
        } else if now() >= deadline {
            break Err(LogEndError::NoMajority);
        }
    };
    session.end();
    result
}

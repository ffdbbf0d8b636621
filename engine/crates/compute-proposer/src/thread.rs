//! The proposer's thread: runs the proposer's sessions and receives signals.

use std::{io, rc::Rc, sync::Arc, thread::JoinHandle};

use driver::{Signals, mpsc, start_core};
use futures_util::StreamExt;

use crate::session::{Session, SessionCommand, SessionContext};

/// Most commands that may wait. The agent waits for the result of each, so there are never more than one or two.
const COMMANDS_MAX: usize = 16;

/// Handle through which the agent sends commands to the thread.
pub struct ProposerThread {
    commands: mpsc::Sender<SessionCommand>,
    _thread: JoinHandle<io::Result<()>>,
}

/// The proposer's thread or the pages thread has ended, which happens only by a panic.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the proposer's thread or the pages thread has ended, or takes no commands")]
pub struct ThreadEnded;

impl ProposerThread {
    /// Starts the thread. It calls `on_signal`, which must not block, for SIGTERM and SIGINT.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(context: SessionContext, on_signal: Arc<dyn Fn() + Send + Sync>) -> io::Result<Self> {
        let (commands, received) = mpsc::channel(COMMANDS_MAX);
        let thread = start_core("proposer", move || run(received, context, on_signal))?;
        Ok(Self { commands, _thread: thread })
    }

    /// Queues a command for the thread, without waiting.
    ///
    /// # Errors
    /// The thread has ended, or its queue is full.
    pub fn send(&mut self, command: SessionCommand) -> Result<(), ThreadEnded> {
        self.commands.try_send(command).map_err(|_| ThreadEnded)
    }
}

async fn run(
    mut commands: mpsc::Receiver<SessionCommand>,
    context: SessionContext,
    on_signal: Arc<dyn Fn() + Send + Sync>,
) {
    match Signals::catch(&[libc::SIGTERM, libc::SIGINT]) {
        Ok(mut signals) => drop(driver::spawn(async move {
            while let Ok(numbers) = signals.wait().await {
                numbers.into_iter().for_each(|_| on_signal());
            }
        })),
        Err(error) => {
            tracing::error!(%error, "signals cannot be caught: the agent will end without stopping PostgreSQL")
        }
    }
    let mut current: Option<Rc<Session>> = None;
    while let Some(command) = commands.next().await {
        match command {
            SessionCommand::Elect { session, grant, incarnation, configuration, predecessor_ended, mut least_end } => {
                if let Some(earlier) = current.take() {
                    least_end = least_end.max(earlier.least_end_in(grant.term));
                    earlier.end();
                }
                current = Some(Session::start(
                    session,
                    context.clone(),
                    grant,
                    incarnation,
                    configuration,
                    predecessor_ended,
                    least_end,
                ));
            }
            SessionCommand::PredecessorsEnded { term } => {
                if let Some(session) = &current {
                    session.note_predecessors_ended(term);
                }
            }
            SessionCommand::Attach(attachment) => {
                if let Some(session) = &current {
                    session.attach(attachment);
                }
            }
            SessionCommand::Finish { limit, reply } => {
                let session = current.clone();
                driver::spawn(async move {
                    let end = match session {
                        Some(session) => session.finish(limit).await,
                        None => None,
                    };
                    // If the agent has stopped waiting, the result is not needed.
                    let _receiver_gone = reply.try_send(end);
                });
            }
            SessionCommand::End => {
                if let Some(session) = current.take() {
                    session.end();
                }
            }
        }
    }
}

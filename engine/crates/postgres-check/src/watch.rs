//! Knows whether the installed PostgreSQL may be started. Checks an untested one in the background, and again when its program is
//! replaced, as by a package manager.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc, Mutex, PoisonError,
        mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

use compute_postgres::{Stamp, program::Release, stamp};

use crate::{CheckError, Installation, MARKS_VARIABLE, check, marks, tested_minors};

/// The first pause before a failed check is repeated; each is twice as long. The cause may be a full disk, or a package that was
/// half installed.
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// What is known about the installed PostgreSQL. The texts are for people.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The engine was tested with this minor release.
    Tested,
    /// The check has not ended yet.
    Running,
    Passed(String),
    /// The release is untested, and is to run without a check.
    Skipped(String),
    Failed(String),
}

impl Verdict {
    /// The name in the agent's status; `None` if there is nothing to say.
    pub const fn name(&self) -> Option<&'static str> {
        match self {
            Verdict::Tested => None,
            Verdict::Running => Some("running"),
            Verdict::Passed(_) => Some("passed"),
            Verdict::Skipped(_) => Some("skipped"),
            Verdict::Failed(_) => Some("failed"),
        }
    }

    pub fn message(&self) -> Option<&str> {
        match self {
            Verdict::Tested | Verdict::Running => None,
            Verdict::Passed(text) | Verdict::Skipped(text) | Verdict::Failed(text) => Some(text),
        }
    }
}

/// The last verdict, and the program that it is about.
type Known = Arc<Mutex<(Option<Stamp>, Verdict)>>;

/// The handle of the thread that checks. The thread ends with the last clone.
#[derive(Clone, Debug)]
pub struct Watch {
    program: PathBuf,
    known: Known,
    wake: SyncSender<()>,
}

struct Checker {
    installation: Installation,
    scratch: PathBuf,
    skips: bool,
    known: Known,
}

impl Watch {
    /// Starts the thread, and returns the release, too. `scratch`: as for [`check`]; `skips`: no release is checked.
    ///
    /// # Errors
    /// Those of [`Installation::release`].
    pub fn start(installation: Installation, scratch: PathBuf, skips: bool) -> Result<(Watch, Release), CheckError> {
        let program = installation.program();
        let (stamp, release) = (stamp(&program).ok().flatten(), installation.release()?);
        let verdict = without_check(release, skips).unwrap_or(Verdict::Running);
        let (wake, woken) = sync_channel(1);
        let known = Arc::new(Mutex::new((stamp, verdict)));
        let checker = Checker { installation, scratch, skips, known: known.clone() };
        let spawned: io::Result<_> =
            thread::Builder::new().name("postgres-check".into()).spawn(move || checker.run(&woken));
        spawned.map_err(crate::io_error("start the thread of the check"))?;
        Ok((Watch { program, known, wake }, release))
    }

    /// The verdict on the program that is installed now. Costs one `stat`.
    pub fn verdict(&self) -> Verdict {
        let (known, verdict) = self.known.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if stamp(&self.program).ok().flatten() == known {
            return verdict;
        }
        let _is_woken_already = self.wake.try_send(());
        Verdict::Running
    }
}

fn without_check(release: Release, skips: bool) -> Option<Verdict> {
    match (tested_minors(release.major).contains(&release.minor), skips) {
        (true, _) => Some(Verdict::Tested),
        (false, true) => Some(Verdict::Skipped(format!("{}, and runs without a check", untested(release)))),
        (false, false) => None,
    }
}

fn untested(release: Release) -> String {
    format!("PostgreSQL {release} is newer than the releases that this engine was tested with")
}

impl Checker {
    fn run(self, woken: &Receiver<()>) {
        let (mut pause, mut is_due) = (PAUSE_MIN, false);
        loop {
            let (known, mut verdict) = self.known.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let present = stamp(&self.installation.program()).ok().flatten();
            if present != known || verdict == Verdict::Running || is_due {
                pause = if is_due { PAUSE_MAX.min(2 * pause) } else { PAUSE_MIN };
                verdict = self.judge();
                match &verdict {
                    Verdict::Failed(text) => tracing::error!("{text}"),
                    verdict => tracing::info!("{}", verdict.message().unwrap_or("another PostgreSQL is installed")),
                }
                *self.known.lock().unwrap_or_else(PoisonError::into_inner) = (present, verdict.clone());
            }
            let wait = if matches!(verdict, Verdict::Failed(_)) { pause } else { Duration::MAX };
            is_due = match woken.recv_timeout(wait) {
                Ok(()) => false,
                Err(RecvTimeoutError::Timeout) => true,
                Err(RecvTimeoutError::Disconnected) => return,
            };
        }
    }

    fn judge(&self) -> Verdict {
        let release = match self.installation.release() {
            Ok(release) => release,
            Err(error) => return Verdict::Failed(error.to_string()),
        };
        without_check(release, self.skips).unwrap_or_else(|| match self.check_once(release) {
            Ok(()) => Verdict::Passed(format!("{}, and has passed the check", untested(release))),
            Err(error) => Verdict::Failed(format!("PostgreSQL {release} has failed the check: {error}")),
        })
    }

    /// Checks, unless a mark says that this program has passed.
    fn check_once(&self, release: Release) -> Result<(), CheckError> {
        let directory = std::env::var_os(MARKS_VARIABLE).map(PathBuf::from);
        let name = marks::name(&self.installation, release)?;
        if directory.as_ref().is_some_and(|directory| directory.join(&name).exists()) {
            return Ok(());
        }
        tracing::info!("{}: checking it", untested(release));
        let passed = check(&self.installation, &self.scratch)?;
        // An image is read-only, and the compute of a branch may only read the marks.
        if let Some(Err(error)) = directory.map(|directory| marks::remember(&passed, &directory)) {
            tracing::info!(%error, "the next compute will check this PostgreSQL again");
        }
        Ok(())
    }
}

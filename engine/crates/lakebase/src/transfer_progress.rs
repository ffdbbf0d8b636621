//! Shows the progress of an import, export or backup on a terminal or in a file, and handles Ctrl-C.

use std::{
    fs::File,
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use transfer::Progress;

/// Least time between two updates.
const INTERVAL: Duration = Duration::from_millis(500);
/// The file gets a line at least this often while there is progress: one percent of a large transfer may take very long.
const FILE_INTERVAL: Duration = Duration::from_secs(60);
/// Rate and time left are shown after this time and the first percent. Earlier they would measure only the start.
const ESTIMATE_AFTER: Duration = Duration::from_secs(1);
/// Signal numbers, see `signal(7)`.
const SIGINT: i32 = 2;
const SIGTERM: i32 = 15;

/// Options for reporting progress to other places than the terminal.
#[derive(clap::Args, Clone)]
pub(crate) struct ProgressArguments {
    /// File that gets a line for each percent and each minute of progress, with the time that is left
    #[arg(long, value_name = "FILE")]
    progress_to: Option<PathBuf>,
}

/// Prints to standard error if that is a terminal, and to the file that the user named.
struct Printer {
    is_terminal: bool,
    file: Option<File>,
    interrupted: AtomicBool,
    done: AtomicU64,
    line: Mutex<Line>,
}

struct Line {
    what: String,
    total: u64,
    began: Instant,
    printed: Option<Instant>,
    /// The percentage in the last line of the file, and when that was written.
    filed: Option<(u64, Instant)>,
}

impl Printer {
    fn new(arguments: &ProgressArguments) -> io::Result<Printer> {
        Ok(Printer {
            is_terminal: io::stderr().is_terminal(),
            file: arguments.progress_to.as_deref().map(open).transpose()?,
            interrupted: AtomicBool::new(false),
            done: AtomicU64::new(0),
            line: Mutex::new(Line::new("", 0)),
        })
    }
}

impl Line {
    fn new(what: &str, total: u64) -> Line {
        Line { what: what.to_owned(), total, began: Instant::now(), printed: None, filed: None }
    }
}

impl Progress for Printer {
    fn begin(&self, what: &str, bytes: u64) {
        self.done.store(0, Ordering::Relaxed);
        *self.line.lock().unwrap_or_else(PoisonError::into_inner) = Line::new(what, bytes);
    }

    fn advance(&self, bytes: u64) {
        let done = self.done.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if !self.is_terminal && self.file.is_none() {
            return;
        }
        let mut line = self.line.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if line.printed.is_some_and(|printed| now - printed < INTERVAL) && done < line.total {
            return;
        }
        line.printed = Some(now);
        let text = describe(&line.what, done, line.total, now - line.began);
        // Ignore errors: the transfer must go on if the terminal is closed, or if the disk with the file is full.
        if self.is_terminal {
            let _ = write!(io::stderr(), "\r\x1b[K{text}");
        }
        let percent = percent_of(done, line.total);
        if let Some(mut file) = self.file.as_ref()
            && line.filed.is_none_or(|(filed, at)| filed != percent || now - at >= FILE_INTERVAL)
        {
            line.filed = Some((percent, now));
            // Write the line with a single call, so that a reader never finds half a line.
            let _ = file.write_all(format!("{text}\n").as_bytes());
        }
    }

    fn wait(&self, why: &str) {
        let _ = writeln!(io::stderr(), "lakebase: {why}");
    }

    fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }
}

fn percent_of(done: u64, total: u64) -> u64 {
    (100 * done).checked_div(total).unwrap_or(100)
}

/// Formats a line such as `import: 1.2 of 4.0 GiB (30 %), 210 MiB/s, 14 s left`.
fn describe(what: &str, done: u64, total: u64, passed: Duration) -> String {
    let gib = |bytes: u64| bytes as f64 / f64::from(1 << 30);
    let percent = percent_of(done, total);
    let amount = format!("{what}: {:.2} of {:.2} GiB ({percent} %)", gib(done), gib(total));
    if done == 0 || percent == 0 || passed < ESTIMATE_AFTER {
        return amount;
    }
    let rate = done as f64 / passed.as_secs_f64();
    let left = match total.saturating_sub(done) as f64 / rate {
        seconds @ ..120.0 => format!("{seconds:.0} s"),
        seconds @ ..7200.0 => format!("{:.0} min", seconds / 60.0),
        seconds => format!("{:.1} h", seconds / 3600.0),
    };
    format!("{amount}, {:.0} MiB/s, {left} left", rate / f64::from(1 << 20))
}

/// Runs `work` on its own thread, while this one waits for SIGINT and SIGTERM. Returns the result of `work`, also after a signal.
///
/// # Errors
/// The progress file, the thread or the runtime cannot be created.
pub(crate) fn with_progress<T: Send + 'static>(
    arguments: &ProgressArguments,
    work: impl FnOnce(&dyn Progress) -> T + Send + 'static,
) -> io::Result<T> {
    let progress = Arc::new(Printer::new(arguments)?);
    let result = driver::run_core({
        let progress = progress.clone();
        async move {
            let mut signals = driver::Signals::catch(&[SIGINT, SIGTERM])?;
            let watcher = driver::spawn({
                let progress = progress.clone();
                async move {
                    while signals.wait().await.is_ok() {
                        progress.interrupted.store(true, Ordering::Relaxed);
                    }
                }
            });
            let result = driver::unblock({
                let progress = progress.clone();
                move || work(&*progress)
            })
            .await;
            watcher.cancel();
            Ok(result)
        }
    })?;
    let printed = progress.line.lock().unwrap_or_else(PoisonError::into_inner).printed.is_some();
    if printed && progress.is_terminal {
        let _ = writeln!(io::stderr());
    }
    result
}

fn open(path: &Path) -> io::Result<File> {
    let opened = File::options().create(true).append(true).open(path);
    opened.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_line_has_amount_rate_and_time_left() {
        let text = describe("import", 1 << 30, 4 << 30, Duration::from_secs(10));
        assert_eq!("import: 1.00 of 4.00 GiB (25 %), 102 MiB/s, 30 s left", text);
        assert_eq!("import: 0.00 of 0.00 GiB (100 %)", describe("import", 0, 0, Duration::ZERO));
    }

    /// Regression: a verification that began with an empty table said `6979584 s left`.
    #[test]
    fn time_left_is_shown_only_when_it_can_be_estimated() {
        for (done, ms, end) in [
            (0, 5000, "(0 %)"),
            (8192, 5000, "(0 %)"),
            (3_489_792, 1, "(50 %)"),
            (3_489_792, 600_000, " 10 min left"),
            (3_489_792, 9_000_000, " 2.5 h left"),
        ] {
            let text = describe("check", done, 6_979_584, Duration::from_millis(ms));
            assert!(text.ends_with(end), "{text}");
        }
    }

    /// The file is for programs that follow the progress; a line for each page would be useless to them.
    #[test]
    fn progress_file_has_one_line_per_percent() {
        let path = std::env::temp_dir().join(format!("lakebase-progress-{}", std::process::id()));
        let printer = Printer::new(&ProgressArguments { progress_to: Some(path.clone()) }).unwrap();
        printer.begin("import", 1000);
        for bytes in [1, 1, 998, 0] {
            printer.advance(bytes);
        }
        let text = std::fs::read_to_string(&path).unwrap();
        let percents: Vec<_> =
            text.lines().filter_map(|line| Some(line.split_once('(')?.1.split_once(')')?.0)).collect();
        assert_eq!(["0 %", "100 %"], *percents);
        std::fs::remove_file(path).unwrap();
    }
}

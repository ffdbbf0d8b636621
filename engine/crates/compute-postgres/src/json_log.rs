//! Copies PostgreSQL's text log to the agent's standard output, as one JSON object for each message.
//!
//! PostgreSQL's own `jsonlog` needs the logging collector, which would take the text away from `postgres.log`. The keys here are
//! those of `jsonlog`, as far as the text has them.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    sync::mpsc::{SyncSender, sync_channel},
    thread,
};

use serde::Serialize;

/// Reads of the log, of up to 64 KiB each, that wait for standard output. Further ones are dropped: PostgreSQL must not wait.
const READS_MAX: usize = 256;
/// Text that waits for the end of its line. Beyond this, a message is split.
const PENDING_BYTES_MAX: usize = 256 << 10;
/// Takes the place of dropped reads.
const DROPPED: &[u8] = b"\nWARNING:  standard output is too slow: some lines are only in postgres.log\n";

/// The words that begin a message (`error_severity`, elog.c).
const SEVERITIES: [&str; 8] = ["DEBUG", "LOG", "INFO", "NOTICE", "WARNING", "ERROR", "FATAL", "PANIC"];
/// The words that begin further parts of a message (`send_message_to_server_log`, elog.c), with their keys.
const PARTS: [(&str, &str); 7] = [
    ("DETAIL", "detail"),
    ("HINT", "hint"),
    ("QUERY", "internal_query"),
    ("CONTEXT", "context"),
    ("LOCATION", "location"),
    ("BACKTRACE", "backtrace"),
    ("STATEMENT", "statement"),
];

/// The sending end of the thread that writes JSON. The thread ends when this is dropped.
pub struct JsonLog {
    reads: SyncSender<Vec<u8>>,
    has_dropped: bool,
}

#[derive(Debug, Serialize)]
struct Entry<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    timestamp: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pid: Option<u32>,
    /// What a `log_line_prefix` of the user has besides these two.
    #[serde(skip_serializing_if = "str::is_empty")]
    prefix: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    error_severity: Option<&'static str>,
    #[serde(flatten)]
    parts: BTreeMap<&'static str, String>,
    /// Last, because the operator recognises these lines by their end, also when their beginning is cut off.
    logger: &'static str,
}

impl JsonLog {
    /// Starts the thread.
    pub fn start() -> io::Result<Self> {
        let (reads, received) = sync_channel::<Vec<u8>>(READS_MAX);
        thread::Builder::new().name("postgres-json".into()).spawn(move || {
            let mut pending = Vec::new();
            // The last line may lack its end.
            for read in received.into_iter().chain([b"\n".to_vec()]) {
                pending.extend(read);
                let lines = take_messages(&mut pending);
                if let Err(error) = io::stdout().write_all(to_json(&String::from_utf8_lossy(&lines)).as_bytes()) {
                    return tracing::warn!(%error, "PostgreSQL's log is no longer copied to standard output");
                }
            }
        })?;
        Ok(Self { reads, has_dropped: false })
    }

    /// Hands over the next bytes of the log. Never waits.
    pub fn copy(&mut self, bytes: &[u8]) {
        let notice: &[u8] = if self.has_dropped { DROPPED } else { b"" };
        self.has_dropped = self.reads.try_send([notice, bytes].concat()).is_err();
    }
}

/// Removes and returns what can be converted now. PostgreSQL writes all lines of a message at once, so text that ends within a
/// line waits for the next read.
fn take_messages(pending: &mut Vec<u8>) -> Vec<u8> {
    if !pending.ends_with(b"\n") && pending.len() <= PENDING_BYTES_MAX {
        return Vec::new();
    }
    let end = pending.iter().rposition(|byte| *byte == b'\n').map_or(pending.len(), |at| at + 1);
    pending.drain(..end).collect()
}

fn to_json(log: &str) -> String {
    let (mut entries, mut last_key) = (Vec::<Entry<'_>>::new(), "message");
    for line in log.lines().filter(|line| !line.is_empty()) {
        // PostgreSQL puts a tab behind each line break within a text, so a client cannot forge the start of a message.
        if let Some((more, last)) = line.strip_prefix('\t').zip(entries.last_mut()) {
            last.parts.entry(last_key).or_default().extend(["\n", more]);
            continue;
        }
        let (mut entry, key, text) = parse_line(line);
        last_key = key;
        match entries.last_mut() {
            Some(last) if key != "message" && last.pid == entry.pid && !last.parts.contains_key(key) => {
                last.parts.insert(key, text.to_owned());
            }
            _ => {
                entry.parts.insert(key, text.to_owned());
                entries.push(entry);
            }
        }
    }
    entries.iter().map(|entry| serde_json::to_string(entry).expect("all keys are texts") + "\n").collect()
}

/// Splits `PREFIX WORD:  text` into an entry without parts, the key of the text, and the text. Any other line is a message.
fn parse_line(line: &str) -> (Entry<'_>, &'static str, &str) {
    let mut entry = Entry {
        timestamp: None,
        pid: None,
        prefix: "",
        error_severity: None,
        parts: BTreeMap::new(),
        logger: "postgres",
    };
    let Some((head, text)) = line.split_once(":  ").filter(|_| !line.starts_with('\t')) else {
        return (entry, "message", line);
    };
    let mut words = SEVERITIES.into_iter().map(|word| (word, "message")).chain(PARTS);
    let Some((prefix, word, key)) = words.find_map(|(word, key)| Some((head.strip_suffix(word)?, word, key))) else {
        return (entry, "message", line);
    };
    entry.error_severity = (key == "message").then_some(word);
    entry.prefix = prefix.trim();
    // PostgreSQL's default prefix is `%m [%p] `.
    if let Some((time, rest)) = prefix.split_once(" [").filter(|(time, _)| time.split(' ').count() == 3)
        && let Some((pid, rest)) = rest.split_once(']')
        && let Ok(pid) = pid.parse()
    {
        (entry.timestamp, entry.pid, entry.prefix) = (Some(time), Some(pid), rest.trim());
    }
    (entry, key, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_becomes_one_object() {
        for (log, expected) in [
            (
                "2026-12-22 09:17:27.811 GMT [7] ERROR:  a\n\tFATAL:  b\n2026-12-22 09:17:27.811 GMT [7] STATEMENT:  \"c\"\n",
                r#"{"timestamp":"2026-12-22 09:17:27.811 GMT","pid":7,"error_severity":"ERROR","message":"a\nFATAL:  b","statement":"\"c\"","logger":"postgres"}"#,
            ),
            (
                "app@shop:LOG:  a\n",
                r#"{"prefix":"app@shop:","error_severity":"LOG","message":"a","logger":"postgres"}"#,
            ),
            ("postgres: no:  way\n", r#"{"message":"postgres: no:  way","logger":"postgres"}"#),
            ("\tFATAL:  forged\n", r#"{"message":"\tFATAL:  forged","logger":"postgres"}"#),
        ] {
            assert_eq!(format!("{expected}\n"), to_json(log));
        }
    }

    #[test]
    fn blocked_output_drops_reads_and_says_so() {
        let (reads, received) = sync_channel(1);
        let mut log = JsonLog { reads, has_dropped: false };
        log.copy(b"first");
        log.copy(b"dropped");
        assert_eq!(Ok(b"first".to_vec()), received.try_recv());
        log.copy(b"third");
        assert_eq!(Ok([DROPPED, b"third"].concat()), received.try_recv());
    }

    #[test]
    fn unfinished_line_waits_up_to_a_bound() {
        let mut pending = b"ERROR:  a\nSTATEMENT:  b".to_vec();
        assert!(take_messages(&mut pending).is_empty());
        pending.extend(vec![b'b'; PENDING_BYTES_MAX]);
        assert_eq!(b"ERROR:  a\n".to_vec(), take_messages(&mut pending));
        assert!(take_messages(&mut pending).len() > PENDING_BYTES_MAX && pending.is_empty());
    }
}

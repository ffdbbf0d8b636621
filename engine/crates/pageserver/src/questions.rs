//! Answers `POST /v1/history`: the questions from whose answers `lakebase history` makes its list
//! (`docs/reference/pageserver.md`).
//!
//! Notes and catalogs are spread over all shards, so the caller puts the answers together. Knows nothing about catalogs' columns.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    time::Duration,
};

use admin::text;
use layers::{Key, Metadata};
use pgtypes::Lsn;
use redo::{row_at, row_versions};
use serde::{Deserialize, Serialize};
use shard::{Note, Rebuilt, Sheet, Subject, rebuild};
use wal::{Fork, RelFileLocator};

use crate::{
    answer::until_caught_up,
    layer_files::LayerFault,
    owner::Owner,
    read::{ReadFault, commit_times::POSTGRES_EPOCH, transactions::End},
};

/// How long [`Question::Extent`] waits for WAL. It then says why the shard is behind.
const WAIT_LIMIT: Duration = Duration::from_secs(2);

/// An answer ends with the sheet that reaches one of these numbers, and says from where on it is complete.
const NOTES_MAX: usize = 10_000;
const SHEETS_MAX: usize = 10_000;

/// The bytes of a row that are returned: enough for the columns of fixed length in `pg_class`.
const COLUMN_BYTES_MAX: usize = 140;

/// How often an answer is begun again because compaction replaced a layer meanwhile; then it fails.
const ATTEMPTS_MAX: usize = 10;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Position(#[serde(with = "text")] Lsn);

#[derive(Debug, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub enum Question {
    Extent,
    Position { time_us: i64 },
    Notes { topic: u8, after: Position, through: Position },
    Ends { xids: Vec<(u32, Position)> },
    Committed { xids: Vec<u32>, lsn: Position },
    RelationMap { database: u32, lsn: Position },
    Rows(RowFilter),
    Tuples(TupleFilter),
}

/// Selects the row versions in one stripe of a table that have one of `values` at `offset` of their columns.
#[derive(Debug, Deserialize)]
pub struct RowFilter {
    database: u32,
    file: u32,
    stripe: u32,
    lsn: Position,
    offset: usize,
    values: BTreeSet<u32>,
}

/// Selects the row versions at some line pointers of a table's block that have the bytes `containing` anywhere.
#[derive(Debug, Deserialize)]
pub struct TupleFilter {
    database: u32,
    file: u32,
    block: u32,
    lsn: Position,
    items: BTreeSet<u16>,
    containing: Vec<u8>,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum Reply {
    Extent { horizon_lsn: Position, newest_lsn: Position, max_full_xid: u64, behind: String },
    Position { lsn: Position },
    Notes { notes: Vec<ListedNote>, complete_after: Position, chain_after: Position },
    Ends { ends: BTreeMap<u32, End> },
    Committed { xids: Vec<u32> },
    RelationMap { map: String },
    Rows { rows: Vec<Row>, is_full: bool },
    Tuples { tuples: Vec<String> },
    Failure { error: &'static str, message: String },
}

#[derive(Debug, Serialize)]
pub struct ListedNote {
    kind: u8,
    xid: u32,
    database: u32,
    file: u32,
    lsn: Position,
    rows: u64,
    name: String,
    time_us: i64,
}

#[derive(Debug, Serialize)]
pub struct Row {
    xmin: u32,
    xmax: u32,
    columns: String,
}

impl Owner {
    /// Answers each question. One that fails does not affect the others.
    pub async fn replies(&self, questions: &[Question]) -> Vec<Reply> {
        let mut replies = Vec::new();
        for question in questions {
            let mut attempts = 1;
            replies.push(loop {
                driver::yield_now().await;
                match self.reply(question).await {
                    Ok(reply) => break reply,
                    Err(ReadFault::Layer(LayerFault::Gone(_))) if attempts < ATTEMPTS_MAX => attempts += 1,
                    Err(fault @ (ReadFault::Before { .. } | ReadFault::BelowHorizon { .. })) => {
                        break failure("before_history", fault.to_string());
                    }
                    Err(fault) => break failure("unreadable", fault.to_string()),
                }
            });
        }
        replies
    }

    async fn reply(&self, question: &Question) -> Result<Reply, ReadFault> {
        Ok(match question {
            Question::Extent => {
                let behind = until_caught_up(self, WAIT_LIMIT).await.err().map(|(_, text)| text).unwrap_or_default();
                let (horizon_lsn, newest_lsn) = (Position(self.horizon()), Position(self.positions.ingested()));
                Reply::Extent { horizon_lsn, newest_lsn, max_full_xid: self.positions.summary().max_full_xid, behind }
            }
            Question::Notes { through: lsn, .. }
            | Question::Committed { lsn, .. }
            | Question::RelationMap { lsn, .. }
            | Question::Rows(RowFilter { lsn, .. })
            | Question::Tuples(TupleFilter { lsn, .. })
                if lsn.0 > self.positions.ingested() =>
            {
                failure("not_yet", format!("{} is not ingested yet", lsn.0))
            }
            Question::Notes { topic, after, through } => self.notes(*topic, after.0, through.0).await?,
            Question::Rows(filter) => self.rows(filter).await?,
            Question::Tuples(filter) => Reply::Tuples { tuples: self.tuples(filter).await? },
            _ if self.range().begin != 0 => {
                failure("no_metadata", "ask the page server of the shard that begins with hash 0".to_owned())
            }
            Question::Position { time_us } => {
                Reply::Position { lsn: Position(self.lookup.locate(time_us.saturating_sub(POSTGRES_EPOCH)).await?.lsn) }
            }
            Question::Ends { xids } => {
                Reply::Ends { ends: self.lookup.ends_of(xids.iter().map(|(xid, from)| (*xid, from.0))).await? }
            }
            Question::Committed { xids, lsn } => {
                Reply::Committed { xids: self.lookup.committed_among(xids, lsn.0).await? }
            }
            Question::RelationMap { database, lsn } => {
                let map = Metadata::RelationMap { tablespace: tablespace_of(*database), database: *database };
                let values = self.lookup.values_of(&[Key::metadata(map)], lsn.0).await?;
                Reply::RelationMap { map: values.first().map(|(_, bytes)| hex(bytes)).unwrap_or_default() }
            }
        })
    }

    /// Follows the chains of a topic back from `through`. A shard that was merged also has the chains of its parents.
    ///
    /// `chain_after` in the reply is behind `after` if a chain begins there. That of drops begins where notes were first taken.
    async fn notes(&self, topic: u8, after: Lsn, through: Lsn) -> Result<Reply, ReadFault> {
        let keys = self.lookup.note_keys().await?;
        let of_topic =
            keys.into_iter().filter(|key| *key == Key::metadata(Metadata::Notes { hash: key.hash(), topic }));
        let mut unread: BTreeSet<(Lsn, Key)> = of_topic.map(|key| (through, key)).collect();
        let (mut notes, mut sheets) = (BTreeMap::<Subject, Note>::new(), 0);
        let mut chain_after = if unread.is_empty() { after.max(through) } else { after };
        while notes.len() < NOTES_MAX && sheets < SHEETS_MAX {
            let Some((lsn, key)) = unread.pop_last().filter(|(lsn, _)| *lsn >= after) else { break };
            let bytes = match self.lookup.value(key, lsn).await {
                Ok(Rebuilt::Bytes(bytes)) => bytes,
                Ok(_) => {
                    chain_after = chain_after.max(lsn);
                    continue;
                }
                Err(ReadFault::BelowHorizon { .. }) => continue,
                Err(fault) => return Err(fault),
            };
            let sheet = Sheet::from_bytes(&bytes).filter(|sheet| sheet.after < lsn);
            let sheet = sheet.ok_or_else(|| ReadFault::Internal(format!("{key:?} at {lsn}: damaged notes")))?;
            for (subject, note) in sheet.notes {
                let rows = note.rows;
                notes.entry(subject).and_modify(|newer| newer.rows += rows).or_insert(note);
            }
            unread.insert((sheet.after, key));
            sheets += 1;
            driver::yield_now().await;
        }
        let notes = notes.into_iter().map(|(Subject { xid, kind, database, file, time }, note)| ListedNote {
            kind: kind as u8,
            xid,
            database,
            file,
            lsn: Position(note.lsn),
            rows: note.rows,
            name: hex(&note.name),
            time_us: if time == 0 { 0 } else { time.saturating_add(POSTGRES_EPOCH) },
        });
        let complete_after = Position(unread.last().map_or(after, |(lsn, _)| after.max(*lsn)));
        Ok(Reply::Notes { notes: notes.collect(), complete_after, chain_after: Position(chain_after) })
    }

    /// The stripe of another shard counts as empty.
    async fn rows(&self, filter: &RowFilter) -> Result<Reply, ReadFault> {
        let RowFilter { database, file, lsn: Position(lsn), .. } = *filter;
        let relation = RelFileLocator { tablespace: tablespace_of(database), database, relation: file };
        let first = filter.stripe.saturating_mul(self.striping.stripe_blocks);
        let key_of = |block: u32| self.striping.block(relation, Fork::Main, first.saturating_add(block));
        let stripe = if self.range().contains(key_of(0)) { self.lookup.stripe_at(key_of(0), lsn).await? } else { None };
        let (length, mut rows) = (stripe.map_or(0, |stripe| stripe.length), Vec::new());
        for key in (0..length).map(key_of) {
            let found = self.lookup.find_page(key, lsn, stripe).await?;
            let Rebuilt::Page(page) = rebuild(key, found.values())? else { continue };
            for row in row_versions(&page) {
                let value = row.columns.get(filter.offset..).and_then(<[u8]>::first_chunk::<4>);
                if value.is_some_and(|value| filter.values.contains(&u32::from_le_bytes(*value))) {
                    let columns = hex(&row.columns[..row.columns.len().min(COLUMN_BYTES_MAX)]);
                    rows.push(Row { xmin: row.xmin, xmax: row.xmax, columns });
                }
            }
            driver::yield_now().await;
        }
        Ok(Reply::Rows { rows, is_full: length == self.striping.stripe_blocks })
    }

    /// Returns the versions with their headers. The block of another shard counts as empty.
    async fn tuples(&self, filter: &TupleFilter) -> Result<Vec<String>, ReadFault> {
        let TupleFilter { database, file, block, lsn: Position(lsn), ref items, ref containing } = *filter;
        let relation = RelFileLocator { tablespace: tablespace_of(database), database, relation: file };
        let key = self.striping.block(relation, Fork::Main, block);
        if !self.range().contains(key) {
            return Ok(Vec::new());
        }
        let first = self.striping.block(relation, Fork::Main, block - block % self.striping.stripe_blocks);
        let found = self.lookup.find_page(key, lsn, self.lookup.stripe_at(first, lsn).await?).await?;
        let Rebuilt::Page(page) = rebuild(key, found.values())? else { return Ok(Vec::new()) };
        let contains =
            |tuple: &&[u8]| containing.is_empty() || tuple.windows(containing.len()).any(|it| it == containing);
        Ok(items.iter().filter_map(|number| row_at(&page, *number)).filter(contains).map(hex).collect())
    }
}

/// `pg_global` or `pg_default`: a lakebase has no other tablespaces.
fn tablespace_of(database: u32) -> u32 {
    if database == 0 { 1664 } else { 1663 }
}

fn failure(error: &'static str, message: String) -> Reply {
    Reply::Failure { error, message }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a string cannot fail");
        text
    })
}

//! The shard map: which shards a lakebase has, and the steps of a split or merge.
//!
//! Object storage has one object for each version, which is created once: of two steps from the same version only one is taken.
//! Knows nothing about page servers or their addresses. Bytes: `docs/formats/object-store.md`.

use alloc::vec::Vec;

use layers::{HashRange, ShardId};
use thiserror::Error;

/// The most shards that may serve, as for an import.
pub const SHARDS_MAX: usize = 4096;

/// A shard and its part of the hash space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    pub shard: ShardId,
    pub range: HashRange,
}

/// What a live shard is there for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// An heir before the switch: it takes WAL, and has no readers.
    Joining,
    Serving,
    /// A parent after the switch, or an heir that was given up. It answers readers that have not switched yet.
    Leaving,
}

/// The live shards. Each list is sorted by hashes. A shard below `next_shard` that is in none of them is *retired*, for ever.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardMap {
    /// Counts the steps. Version 0 has the shards of the import, and no object.
    pub version: u64,
    /// The lowest number that no shard ever had.
    pub next_shard: u32,
    /// Together they have each hash once.
    pub serving: Vec<Span>,
    pub joining: Vec<Span>,
    pub leaving: Vec<Span>,
}

/// A change of the shard map. A split or merge is `Begin`, then `Switch` or `GiveUp`, then `Finish`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Adds heirs, which together have exactly the hashes of some serving shards, their parents.
    Begin(Vec<Span>),
    /// The heirs serve, and their parents leave. Take it only when each heir has a manifest.
    Switch,
    /// The heirs leave.
    GiveUp,
    /// Retires the leaving shards.
    Finish,
}

/// A step does not fit the map, or a stored map breaks a rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum StepError {
    #[error("another change of the shards is under way: finish it first")]
    UnderWay,
    #[error("no shard is joining")]
    NoHeirs,
    #[error("no shard is leaving")]
    NoneLeaving,
    #[error("shard number {} was used before: the next free one is {next}", shard.0)]
    NumberUsed {
        shard: ShardId,
        /// The lowest unused number.
        next: u32,
    },
    #[error("the new shards have to have exactly the hashes of the shards that they replace, each hash once")]
    Uncovered,
    #[error("a lakebase has at most {SHARDS_MAX} shards, with numbers below 2^32 - 1")]
    TooMany,
}

impl ShardMap {
    /// Version 0: the shards of the import.
    pub fn imported(serving: Vec<Span>) -> ShardMap {
        let next_shard = serving.iter().map(|span| span.shard.0.saturating_add(1)).max().unwrap_or(0);
        ShardMap { version: 0, next_shard, serving, joining: Vec::new(), leaving: Vec::new() }
    }

    /// The next version.
    ///
    /// # Errors
    /// The step does not fit this version.
    pub fn after(&self, step: &Step) -> Result<ShardMap, StepError> {
        let mut next = ShardMap { version: self.version + 1, joining: Vec::new(), leaving: Vec::new(), ..self.clone() };
        match step {
            Step::Begin(_) if !self.is_steady() => return Err(StepError::UnderWay),
            Step::Begin(heirs) => {
                if let Some(used) = heirs.iter().find(|heir| heir.shard.0 < self.next_shard) {
                    return Err(StepError::NumberUsed { shard: used.shard, next: self.next_shard });
                }
                let highest = heirs.iter().map(|heir| heir.shard.0).max().ok_or(StepError::NoHeirs)?;
                next.next_shard = highest.checked_add(1).ok_or(StepError::TooMany)?;
                next.joining = sorted(heirs.iter().copied());
            }
            Step::Switch | Step::GiveUp if self.joining.is_empty() => return Err(StepError::NoHeirs),
            Step::Switch => (next.serving, next.leaving) = (self.switched(), self.parents().collect()),
            Step::GiveUp => next.leaving.clone_from(&self.joining),
            Step::Finish if self.leaving.is_empty() => return Err(StepError::NoneLeaving),
            Step::Finish => {}
        }
        next.check().map(|()| next)
    }

    /// Checks the rules that every version keeps.
    ///
    /// # Errors
    /// The rule that is broken.
    pub fn check(&self) -> Result<(), StepError> {
        if self.serving.len().max(self.joining.len()) > SHARDS_MAX {
            return Err(StepError::TooMany);
        }
        let mut numbers: Vec<ShardId> = self.live().map(|span| span.shard).collect();
        numbers.sort_unstable();
        let twice = numbers.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0]);
        if let Some(shard) = twice.or(numbers.last().copied().filter(|highest| highest.0 >= self.next_shard)) {
            return Err(StepError::NumberUsed { shard, next: self.next_shard });
        }
        if !self.joining.is_empty() && !self.leaving.is_empty() {
            return Err(StepError::UnderWay);
        }
        let switched = self.switched();
        if !has_each_hash_once(&self.serving) || !has_each_hash_once(&switched) {
            return Err(StepError::Uncovered);
        }
        if switched.len() > SHARDS_MAX { Err(StepError::TooMany) } else { Ok(()) }
    }

    /// Whether no split or merge is under way.
    pub fn is_steady(&self) -> bool {
        self.joining.is_empty() && self.leaving.is_empty()
    }

    /// All shards that are not retired. Their manifests keep layers and WAL.
    pub fn live(&self) -> impl Iterator<Item = Span> + '_ {
        self.serving.iter().chain(&self.joining).chain(&self.leaving).copied()
    }

    /// `None` for a shard that is retired, or that never existed.
    pub fn standing(&self, shard: ShardId) -> Option<Standing> {
        let lists = [
            (&self.serving, Standing::Serving),
            (&self.joining, Standing::Joining),
            (&self.leaving, Standing::Leaving),
        ];
        lists.into_iter().find(|(spans, _)| spans.iter().any(|span| span.shard == shard)).map(|(_, standing)| standing)
    }

    pub fn is_retired(&self, shard: ShardId) -> bool {
        shard.0 < self.next_shard && self.standing(shard).is_none()
    }

    /// The serving shards that the joining ones replace.
    pub fn parents(&self) -> impl Iterator<Item = Span> + '_ {
        self.serving.iter().copied().filter(|span| self.has_heir(span))
    }

    /// The leaving shard that had the metadata until the switch, and the serving shard that has it now.
    pub fn metadata_handover(&self) -> Option<(ShardId, ShardId)> {
        let (from, to) = (self.leaving.first()?, self.serving.first()?);
        // An heir that was given up has a higher number than its parent.
        (from.range.begin == 0 && from.shard < to.shard).then_some((from.shard, to.shard))
    }

    fn has_heir(&self, serving: &Span) -> bool {
        self.joining.iter().any(|heir| heir.range.overlaps(&serving.range))
    }

    /// The shards that serve after the switch.
    fn switched(&self) -> Vec<Span> {
        sorted(self.serving.iter().filter(|span| !self.has_heir(span)).chain(&self.joining).copied())
    }
}

fn sorted(spans: impl Iterator<Item = Span>) -> Vec<Span> {
    let mut spans: Vec<Span> = spans.collect();
    spans.sort_by_key(|span| span.range.begin);
    spans
}

fn has_each_hash_once(spans: &[Span]) -> bool {
    let follow = |end: u64, span: &Span| (span.range.begin == end && end < span.range.end).then_some(span.range.end);
    spans.iter().try_fold(0, follow) == Some(HashRange::ALL.end)
}

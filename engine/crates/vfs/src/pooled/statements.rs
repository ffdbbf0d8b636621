//! Notices that a client's prepared statement has other types than when the client prepared it.
//!
//! PgBouncer prepares a statement again in each session, without telling the client, which would go on to encode and decode
//! with the former types. So each client carries digests of its statements in parameters that PgBouncer tracks.

use core::hash::Hasher;

/// Begins the names of the parameters, which end with a number below [`PARTS`].
const TYPES: &str = "pooler.types_";
/// Two generations of entries, and [`ASKS`]. The number is also in the operator's `proxy/session_settings.py`.
pub const PARTS: usize = 87;
/// The parts of a generation hold 516 entries. The largest default cache of a driver, that of pgx, has 512.
const GENERATION: usize = PARTS / 2;
/// The part that is not empty if the client has ever asked for the types of a statement.
const ASKS: usize = PARTS - 1;
/// PgBouncer silently leaves out a quoted value that does not fit into 128 bytes.
const PART_BYTES: usize = 120;
/// An entry is a digest of the statement, followed by one of its types.
const KEY_BYTES: usize = 6;
const ENTRY_BYTES: usize = 10;
/// Stands for the types once the client may have copies of the statement that differ in them.
const SEVERAL: [u8; ENTRY_BYTES - KEY_BYTES] = *b"????";

/// Begins the names that PgBouncer gives to statements.
pub const NAME_PREFIX: &[u8] = b"PGBOUNCER_";

/// A named statement that was just prepared, by the client or by PgBouncer.
pub struct Parsed {
    /// Its name in this session, and its SQL.
    pub name: Vec<u8>,
    pub text: Vec<u8>,
    /// What identifies it.
    pub statement: Vec<u8>,
    /// The types of its parameters and its result.
    pub types: Vec<u8>,
    /// The indexes of the parameters whose types the client has left to PostgreSQL.
    pub undeclared: Vec<usize>,
    pub has_result: bool,
}

/// A `Bind` message.
pub struct Bound {
    pub name: Vec<u8>,
    /// The format of each parameter, or one for all. Without any, all are text.
    pub are_binary: Vec<bool>,
}

impl Parsed {
    /// Whether the statement that was just bound, with this `text`, may be this one, with a binary value of an undeclared type.
    fn may_misread(&self, text: &[u8], bound: impl FnOnce() -> Option<Bound>) -> bool {
        let misreads = |Bound { name, are_binary }| {
            let is_binary = |index: &usize| are_binary.get(*index).or(are_binary.first()) == Some(&true);
            name == self.name && self.undeclared.iter().any(is_binary)
        };
        !self.undeclared.is_empty() && self.text == text && bound().is_none_or(misreads)
    }
}

/// The statements of the session's present client.
pub struct Statements {
    parts: [Vec<u8>; PARTS],
    /// The numbers of the parts that PgBouncer has yet to be told.
    changed: Vec<usize>,
    /// A statement that is either new or forgotten, until the next messages show whether its client needs earlier types. And
    /// whether it has been bound.
    unknown: Option<(Parsed, bool)>,
    /// The session's statements whose types have changed.
    pub in_doubt: Vec<Parsed>,
}

impl Statements {
    pub fn new() -> Statements {
        Statements { parts: [const { Vec::new() }; PARTS], changed: Vec::new(), unknown: None, in_doubt: Vec::new() }
    }

    /// Takes a part from a switch; `None` for `RESET`. Without a report of the value, PgBouncer would give the client the
    /// session's former one (`varcache_set_canonical`).
    pub fn load(&mut self, number: usize, part: Option<&[u8]>) {
        part.unwrap_or_default().clone_into(&mut self.parts[number]);
        if part.is_some() && !self.changed.contains(&number) {
            self.changed.push(number);
        }
    }

    /// Notes that a named statement was prepared.
    pub fn note_parsed(&mut self, parsed: Parsed) {
        let key = digest(&parsed.statement);
        let has = |generation: &[Vec<u8>]| search(&generation.concat(), key).is_ok();
        let (recent, older) = self.parts[..ASKS].split_at(GENERATION);
        if older[0].is_empty() || has(recent) || has(older) {
            self.note(parsed);
        } else {
            self.unknown = Some((parsed, false));
        }
    }

    /// Looks at the next message to the client. Returns true if the client goes by types that may have been forgotten.
    ///
    /// PgBouncer prepares a statement again only right before the client describes or binds it. If the client binds it, and
    /// does not ask for the types that it needs, it knows them from earlier.
    pub fn uses_forgotten_types(&mut self, kind: u8, text: &[u8], bound: impl FnOnce() -> Option<Bound>) -> bool {
        let Some((parsed, is_bound)) = self.unknown.take() else { return false };
        match (kind, is_bound) {
            // The session keeps the statement until the transaction ends.
            (b'E', _) => self.in_doubt.push(parsed),
            (b'2', false) if !parsed.undeclared.is_empty() && self.has_asked() => return true,
            (b'2', false) if parsed.may_misread(text, bound) => return true,
            (b'2', false) if parsed.has_result => self.unknown = Some((parsed, true)),
            (b'T', true) | (_, false) => self.note(parsed),
            (_, true) => return true,
        }
        false
    }

    /// Whether the session has a statement whose types have changed, or may have been forgotten.
    pub fn has_doubts(&self) -> bool {
        self.unknown.is_some() || !self.in_doubt.is_empty()
    }

    /// At `BindComplete`: whether a binary value may have been read as another type than the client has encoded.
    pub fn may_misread(&self, text: &[u8], bound: impl Fn() -> Option<Bound>) -> bool {
        self.in_doubt.iter().any(|parsed| parsed.may_misread(text, &bound))
    }

    fn note(&mut self, parsed: Parsed) {
        let (key, mut types) = (digest::<KEY_BYTES>(&parsed.statement), digest(&parsed.types));
        let mut recent = self.parts[..GENERATION].concat();
        let mut place = search(&recent, key);
        let has_changed = if let Ok(at) = place {
            let known = &recent[at + KEY_BYTES..at + ENTRY_BYTES];
            if known == types {
                return;
            }
            true
        } else {
            let older = self.parts[GENERATION..ASKS].concat();
            search(&older, key).is_ok_and(|at| older[at + KEY_BYTES..at + ENTRY_BYTES] != types)
        };
        if has_changed {
            types = SEVERAL;
            self.in_doubt.push(parsed);
        }
        if place.is_err() && recent.len() >= GENERATION * PART_BYTES {
            self.store(GENERATION, &core::mem::take(&mut recent));
            place = Err(0);
        }
        // Sorted, so that clients with the same statements need no switch between them.
        recent.splice(place.map_or_else(|at| at..at, |at| at..at + ENTRY_BYTES), key.into_iter().chain(types));
        self.store(0, &recent);
    }

    /// Notes that the client has asked for the types of a statement.
    pub fn note_question(&mut self) {
        self.set(ASKS, b"asks");
    }

    /// Whether the client is one that asks for types, and so may encode parameters by an earlier answer.
    pub fn has_asked(&self) -> bool {
        !self.parts[ASKS].is_empty()
    }

    /// Notes that the client has dropped all of its statements.
    pub fn forget(&mut self) {
        (0..PARTS).for_each(|number| self.set(number, b""));
        (self.unknown, self.in_doubt) = (None, Vec::new());
    }

    /// Calls `report` with the name and the value of each parameter that has changed since the last call.
    pub fn report_changes(&mut self, report: impl Fn(&[u8], &[u8])) {
        for number in self.changed.drain(..) {
            report(format!("{TYPES}{number}").as_bytes(), &self.parts[number]);
        }
    }

    fn store(&mut self, first: usize, entries: &[u8]) {
        let mut parts = entries.chunks(PART_BYTES);
        (first..first + GENERATION).for_each(|number| self.set(number, parts.next().unwrap_or_default()));
    }

    fn set(&mut self, number: usize, part: &[u8]) {
        if self.parts[number] != part {
            self.load(number, Some(part));
        }
    }
}

/// The number of the part that a parameter has, if it has one.
pub fn part_number(name: &[u8]) -> Option<usize> {
    str::from_utf8(name.strip_prefix(TYPES.as_bytes())?).ok()?.parse().ok().filter(|&number| number < PARTS)
}

/// The offset at which a statement's entry is, or else belongs.
fn search(entries: &[u8], key: [u8; KEY_BYTES]) -> Result<usize, usize> {
    let found = entries.as_chunks::<ENTRY_BYTES>().0.binary_search_by(|entry| entry[..KEY_BYTES].cmp(&key));
    found.map(|index| index * ENTRY_BYTES).map_err(|index| index * ENTRY_BYTES)
}

#[expect(
    deprecated,
    reason = "clients outlive an update of the engine, and `DefaultHasher` may change with the compiler"
)]
fn digest<const BYTES: usize>(of: &[u8]) -> [u8; BYTES] {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+-";
    let mut hasher = core::hash::SipHasher::new();
    hasher.write(of);
    let hash = hasher.finish().to_le_bytes();
    core::array::from_fn(|index| DIGITS[usize::from(hash[index] % 64)])
}

//! Parses a *switch*: the query by which PgBouncer gives a session the parameters of its next client (`varcache_apply`).

use super::statements::{PARTS, part_number};
use core::{
    ffi::CStr,
    hash::{BuildHasher, BuildHasherDefault},
};
use std::{ffi::CString, hash::DefaultHasher};

pub const SEARCH_PATH: &CStr = c"search_path";
pub const APPLICATION_NAME: &CStr = c"application_name";
pub const SESSION_USER: &CStr = c"session_authorization";
/// Settings that follow a client, and whose changes PostgreSQL reports itself. Both lists are also in the operator's
/// `proxy/session_settings.py`.
pub const REPORTED: [&CStr; 8] = [
    APPLICATION_NAME,
    c"client_encoding",
    c"datestyle",
    c"default_transaction_read_only",
    c"intervalstyle",
    c"scram_iterations",
    c"standard_conforming_strings",
    c"timezone",
];
/// Settings that follow a client because the library reports them: those that drivers, frameworks and dumps rely on.
/// PostgreSQL 18 would report `search_path` itself, but without the digest of [`distinct`], so its reports are dropped.
pub const UNREPORTED: [&CStr; 13] = [
    SEARCH_PATH,
    c"role",
    c"check_function_bodies",
    c"client_min_messages",
    c"default_table_access_method",
    c"default_tablespace",
    c"default_transaction_isolation",
    c"extra_float_digits",
    c"idle_in_transaction_session_timeout",
    c"lock_timeout",
    c"row_security",
    c"statement_timeout",
    c"xmloption",
];
/// The parameter that says that a client is new, or else has a digest of its [`UNREPORTED`] values.
pub const STATE: &[u8] = b"pooler.state";
/// Begins the parameters that have the values of a client's login.
pub const LOGIN: &[u8] = b"pooler.login_";
/// Stands in the place of a digest behind a default, which the client has neither set nor logged in with.
pub const DEFAULT_MARK: &[u8] = b"/*#default*/";

/// A parameter's name in lower case, and its value; `None` for `RESET`.
type Change = (Vec<u8>, Option<CString>);

/// The parameters in which the next client differs from the session.
pub struct Switch {
    /// The values are without their digests.
    changes: Vec<Change>,
    has_digest: bool,
}

impl Switch {
    fn new(mut changes: Vec<Change>) -> Switch {
        let mut has_digest = false;
        for value in changes.iter_mut().filter_map(|change| change.1.as_mut()) {
            if let [plain @ .., b'/', b'*', b'#', _, _, _, _, _, _, _, b'*', b'/'] = value.to_bytes() {
                has_digest = true;
                if !value.to_bytes().ends_with(DEFAULT_MARK) {
                    *value = CString::new(plain).expect("a part of a C string has no zero byte");
                }
            }
        }
        Switch { changes, has_digest }
    }

    /// Returns `None` unless the text is spelt exactly as PgBouncer spells it.
    pub fn parse(text: &[u8]) -> Option<Switch> {
        let (mut changes, rest) = quoted_changes(text);
        if rest.is_empty() {
            return (!changes.is_empty()).then(|| Switch::new(changes));
        }
        // The path is not quoted. It ends at the first semicolon that only changes follow.
        let rest = rest.strip_prefix(b"SET search_path=")?;
        let mut end = 0;
        loop {
            end += rest[end..].iter().position(|&byte| byte == b';')?;
            let (later, unparsed) = quoted_changes(&rest[end + 1..]);
            if unparsed.is_empty() {
                let path = if &rest[..end] == b"''" { b"\"\"" } else { &rest[..end] };
                changes.push((SEARCH_PATH.to_bytes().to_vec(), Some(CString::new(path).ok()?)));
                changes.extend(later);
                return Some(Switch::new(changes));
            }
            end += 1;
        }
    }

    /// Whether the switch sets or resets this parameter.
    pub fn names(&self, name: &[u8]) -> bool {
        self.changes.iter().any(|change| change.0 == name)
    }

    /// The value that the switch sets.
    pub fn value(&self, name: &[u8]) -> Option<&CStr> {
        self.changes.iter().rfind(|change| change.0 == name)?.1.as_deref()
    }

    /// Whether the switch has a digest or one of the library's own parameters, and so is no client's statement.
    pub fn is_marked(&self) -> bool {
        self.has_digest
            || self
                .changes
                .iter()
                .any(|(name, _)| name == STATE || name.starts_with(LOGIN) || part_number(name).is_some())
    }

    /// The parts of the client's statements that the switch has, with their numbers.
    pub fn parts(&self) -> impl Iterator<Item = (usize, Option<&[u8]>)> {
        self.changes.iter().filter_map(|(name, value)| Some((part_number(name)?, value.as_deref().map(CStr::to_bytes))))
    }

    /// Whether a value has a semicolon.
    pub fn has_semicolon(&self) -> bool {
        self.changes.iter().filter_map(|change| change.1.as_ref()).any(|value| value.to_bytes().contains(&b';'))
    }
}

/// Returns a value for a report. PgBouncer compares without regard to case, so names in which case counts get their digest.
pub fn distinct(setting: &CStr, value: &[u8]) -> Vec<u8> {
    let case_counts = match setting.to_bytes() {
        b"search_path" => value.contains(&b'"'),
        b"role" => value != b"none",
        b"application_name" | b"default_table_access_method" | b"session_authorization" => !value.is_empty(),
        _ => false,
    };
    if case_counts {
        let digest = BuildHasherDefault::<DefaultHasher>::new().hash_one(value) >> 36;
        return [value, format!("/*#{digest:07x}*/").as_bytes()].concat();
    }
    value.to_vec()
}

/// Returns the changes with which a text begins, and the rest.
fn quoted_changes(mut text: &[u8]) -> (Vec<Change>, &[u8]) {
    let mut changes = Vec::new();
    // No switch names a parameter twice. The bound keeps a long script from being read again at each of its semicolons.
    while changes.len() < 2 * (REPORTED.len() + UNREPORTED.len() + 1) + PARTS
        && let Some((change, rest)) = quoted_change(text)
    {
        changes.push(change);
        text = rest;
    }
    (changes, text)
}

/// Reads `RESET name;`, `SET name='value';` or `SET name=E'value';`.
fn quoted_change(text: &[u8]) -> Option<(Change, &[u8])> {
    if let Some(text) = text.strip_prefix(b"RESET ") {
        let (name, rest) = known_name(text)?;
        return Some(((name, None), rest.strip_prefix(b";")?));
    }
    let (name, rest) = known_name(text.strip_prefix(b"SET ")?).filter(|(name, _)| name != SEARCH_PATH.to_bytes())?;
    let mut rest = rest.strip_prefix(b"='").or_else(|| rest.strip_prefix(b"=E'"))?;
    let mut value = Vec::new();
    loop {
        let (byte, after) = match rest {
            [b'\'', b';', after @ ..] => return Some(((name, Some(CString::new(value).ok()?)), after)),
            [byte @ (b'\'' | b'\\'), again, after @ ..] if byte == again => (byte, after),
            [] | [b'\'' | b'\\', ..] => return None,
            [byte, after @ ..] => (byte, after),
        };
        value.push(*byte);
        rest = after;
    }
}

fn known_name(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let (name, rest) = text.split_at(text.iter().position(|byte| b"=;".contains(byte))?);
    let name = name.to_ascii_lowercase();
    let setting = name.strip_prefix(LOGIN).unwrap_or(&name);
    let is_known = part_number(&name).is_some()
        || REPORTED.iter().chain(&UNREPORTED).chain(&[SESSION_USER]).any(|known| known.to_bytes() == setting);
    (is_known || name == STATE).then_some((name, rest))
}

//! Gives each client of the pooler its own settings, in a session that PgBouncer shares between clients.
//!
//! PgBouncer passes the parameters of a login on as `SET`, so `RESET ALL` would lose them, and it puts `search_path` into that
//! statement unquoted. This module takes the values as text, and makes those of the login the ones that `RESET` returns to.
//! It also ends a client whose prepared statement has changed its types (`statements.rs`), and leaves a session with a
//! client whose state cannot follow it (`postgres/lasting_state.rs`).
//! It keeps nothing about a client: it reports values to PgBouncer, which sends them to the client's next session.
//! The exchange is described in docs/internals/pooled-sessions.md.
//!
//! Sessions that do not come from the pooler never get here. Unlike the library's hooks, this code runs where PostgreSQL sends
//! the result of a statement, so it may allocate.

mod postgres;
mod statements;
mod switch;

pub use postgres::{notice_lookup, notice_pooler, prepare};

use core::{
    ffi::CStr,
    hash::{BuildHasher, BuildHasherDefault},
};
use postgres::{LastingState, NOT_SUPPORTED, Postgres, Source, report};
use statements::Statements;
use std::{ffi::CString, hash::DefaultHasher};
use switch::{APPLICATION_NAME, DEFAULT_MARK, LOGIN, REPORTED, SESSION_USER, STATE, Switch, UNREPORTED, distinct};

/// Begins the pooler's `server_reset_query`. Alone it stands for `DISCARD ALL`, which an engine without this module must not run:
/// PgBouncer would not notice the loss of `search_path`.
const RESET: &[u8] = b"/* lakebase: reset */";
/// Begins the [`STATE`] of a client that has not had a session yet. The session that looks up its password reports it alone, and
/// no other session has that state, so the client's first query always follows a marked switch.
const NEW: &str = "new";
/// The [`STATE`] of a client that keeps its session.
const HELD: &CStr = c"held";
/// Is in the `connect_query` if every client keeps its session.
const SESSION_MODE: &[u8] = b"/* session mode */";
/// PgBouncer silently leaves out a quoted value that does not fit into 128 bytes (`apply_var`, varcache.c). The limit leaves
/// room for the digest of [`distinct`].
const LOGIN_BYTES_MAX: usize = 110;
/// A report must fit into the buffer of PgBouncer.
const REPORT_BYTES_MAX: usize = 2000;
/// Reported in place of a longer `search_path`. Its client is refused when it needs another session.
const TOO_LONG: &CStr = c"too_long_for_the_pooler";
/// Reported in place of a longer `search_path` that is the default, which every session knows.
const LONG_DEFAULT: &CStr = c"default_of_the_pooled_session";

/// What the current query is.
enum Query {
    /// The pooler's `connect_query`.
    Connect,
    /// The pooler's `server_reset_query`.
    Reset {
        discards: bool,
    },
    Switch(Switch),
    Ordinary,
}

/// A session of the pooler.
struct Session {
    postgres: &'static Postgres,
    settings: Vec<Setting>,
    /// `None` until the query's first result.
    query: Option<Query>,
    /// No query has ended since the `connect_query`.
    is_unused: bool,
    statements: Statements,
    /// The client has been sent the types of the result since its last `Bind`.
    is_described: bool,
    lasting: LastingState,
    is_in_session_mode: bool,
    /// The session must stay with its client, since it has [`LastingState`].
    is_held: bool,
}

struct Setting {
    name: &'static CStr,
    /// The value without any login's, saved when a login first replaces it.
    default: Option<CString>,
    /// What PgBouncer takes for the value of an [`UNREPORTED`] setting; `None`: the default.
    told: Option<CString>,
}

impl Session {
    fn new(postgres: &'static Postgres) -> Session {
        let names = UNREPORTED.into_iter().chain(REPORTED);
        let settings = names.map(|name| Setting { name, default: None, told: None }).collect();
        Session {
            postgres,
            settings,
            query: Some(Query::Connect),
            is_unused: false,
            statements: Statements::new(),
            is_described: true,
            lasting: LastingState::default(),
            is_in_session_mode: postgres
                .with_query(|text| text.windows(SESSION_MODE.len()).any(|it| it == SESSION_MODE)),
            is_held: false,
        }
    }

    /// Looks at a message about a prepared statement, and ends a client that may go by types that no longer hold. An error
    /// would not do: once the client had prepared the statement anew, an older copy could not be told from the new one.
    fn handle_statement(&mut self, kind: u8) {
        let postgres = self.postgres;
        let bound = || postgres.bound();
        // Only a `Bind` needs the text, whose length takes time to find.
        let text =
            if kind == b'2' && self.statements.has_doubts() { postgres.with_query(<[u8]>::to_vec) } else { Vec::new() };
        if self.statements.uses_forgotten_types(kind, &text, bound) {
            self.postgres.refuse(
                NOT_SUPPORTED,
                "the pooler no longer knows the types of this prepared statement, because the connection has used more than 512 \
                 others since: connect again, and keep fewer statements",
            );
        }
        match kind {
            b'1' => {
                if let Some(parsed) = self.postgres.parsed_statement() {
                    self.statements.note_parsed(parsed);
                }
            }
            b't' => self.statements.note_question(),
            b'2' => self.is_described = false,
            b'T' => self.is_described = true,
            b'D' => {}
            _ => return,
        }
        let is_misled = match kind {
            b'2' => self.statements.may_misread(&text, bound),
            b'D' => !self.is_described,
            _ => false,
        };
        if !self.statements.in_doubt.is_empty() && (self.statements.has_asked() || is_misled) {
            self.postgres.refuse(
                NOT_SUPPORTED,
                "the types of a prepared statement have changed since this connection to the pooler first prepared it: connect \
                 again",
            );
        }
    }

    /// Looks at the query whose result or error is about to be sent. Returns whether it is a switch, whose errors as SQL mean
    /// nothing.
    fn handle_result(&mut self) -> bool {
        if self.query.is_none() {
            self.query = Some(self.postgres.with_query(|text| self.classify(text)));
        }
        matches!(self.query, Some(Query::Switch(_)))
    }

    fn is_loading_statements(&mut self) -> bool {
        self.handle_result();
        matches!(&self.query, Some(Query::Switch(switch)) if switch.parts().next().is_some())
    }

    fn classify(&self, text: &[u8]) -> Query {
        if let Some(rest) = text.strip_prefix(RESET) {
            return Query::Reset { discards: rest.is_empty() };
        }
        let Some(switch) = Switch::parse(text).filter(Switch::is_marked) else { return Query::Ordinary };
        if switch.has_semicolon() || switch.parts().count() > 2 {
            // The first statement is PgBouncer's own. A later one could be part of a value, and many of them take time.
            self.postgres.set_cancel(true);
        }
        Query::Switch(switch)
    }

    /// Acts before PostgreSQL says that it is ready and outside of a transaction, when PgBouncer may change the client.
    fn handle_idle(&mut self) {
        let postgres = self.postgres;
        let mut is_state_due = core::mem::take(&mut self.is_unused);
        let is_clients = matches!(self.query, Some(Query::Ordinary) | None);
        let is_held = is_clients && !self.is_in_session_mode && self.lasting.exists(postgres);
        is_state_due |= core::mem::replace(&mut self.is_held, is_held) != is_held;
        match self.query.take() {
            Some(Query::Connect) => {
                self.is_unused = true;
                self.lasting.begin(postgres);
                for name in UNREPORTED.into_iter().filter(|name| postgres.reports(name)) {
                    report_default(name, &postgres.value(name));
                }
                let state = format!("{NEW} {} {}", std::process::id(), crate::futex::boottime_ns());
                return report(STATE, state.as_bytes());
            }
            Some(Query::Reset { discards }) => {
                postgres.in_transaction(|| self.reset(discards));
                self.report_application_name();
            }
            Some(Query::Switch(switch)) => {
                postgres.set_cancel(false);
                postgres.in_transaction(|| self.switch(&switch));
                self.report_application_name();
                is_state_due = true;
            }
            Some(Query::Ordinary) | None => {}
        }
        let user = postgres.value(SESSION_USER);
        if user != postgres.reset_value(SESSION_USER) {
            report(SESSION_USER.to_bytes(), &distinct(SESSION_USER, user.to_bytes()));
        }
        self.statements.report_changes(report);
        let unreported = &mut self.settings[..UNREPORTED.len()];
        for setting in &mut *unreported {
            let value = postgres.value(setting.name);
            if setting.told.as_ref().map_or_else(|| value != postgres.reset_value(setting.name), |told| value != *told)
            {
                setting.tell(postgres, value);
                is_state_due = true;
            }
        }
        if is_state_due && is_held {
            report(STATE, HELD.to_bytes());
        } else if is_state_due {
            // Clients that differ in one of these values differ in their state too, which marks the switch between them.
            let told: Vec<_> = unreported.iter().map(|setting| &setting.told).collect();
            report(STATE, BuildHasherDefault::<DefaultHasher>::new().hash_one(told).to_string().as_bytes());
        }
    }

    /// Follows PostgreSQL's own report with one that has a digest. Only for a reset or a switch, whose reports reach no client:
    /// JDBC gives the reported name to its program.
    fn report_application_name(&self) {
        let name = self.postgres.value(APPLICATION_NAME);
        if !name.is_empty() {
            report(APPLICATION_NAME.to_bytes(), &distinct(APPLICATION_NAME, name.to_bytes()));
        }
    }

    fn reset(&mut self, discards: bool) {
        let postgres = self.postgres;
        self.statements.in_doubt.clear();
        if discards {
            postgres.discard_all();
            self.lasting.note_command(c"DISCARD ALL");
        }
        // The login's values stay, which saves a switch before the next such client. But PostgreSQL reads a switch in the
        // session's encoding.
        for setting in &self.settings {
            let (name, Some(default)) = (setting.name, &setting.default) else { continue };
            if name == c"client_encoding" && postgres.reset_value(name) != *default {
                postgres.set(name, Some(default), Source::Login);
                postgres.set(name, None, Source::Session);
                report(&setting.login_name(), default.to_bytes());
            }
        }
    }

    fn switch(&mut self, switch: &Switch) {
        let postgres = self.postgres;
        if switch.value(STATE) == Some(HELD) {
            // PgBouncer has taken the session from its client all the same, as it does if the network parts two messages.
            postgres.refuse_next(
                "this connection to the pooler has lost its advisory locks, LISTEN, temporary tables or settings: connect again",
            );
        }
        let is_new =
            switch.names(STATE) && switch.value(STATE).is_none_or(|it| it.to_bytes().starts_with(NEW.as_bytes()));
        if is_new {
            postgres.check_admission();
        }
        self.statements.in_doubt.clear();
        switch.parts().for_each(|(number, part)| self.statements.load(number, part));
        if let Some(user) = switch.value(SESSION_USER.to_bytes()) {
            postgres.set(SESSION_USER, Some(user), Source::Session);
        }
        for setting in &mut self.settings {
            setting.switch(postgres, switch, is_new);
        }
    }
}

impl Setting {
    fn switch(&mut self, postgres: &Postgres, switch: &Switch, is_new: bool) {
        let (name, login_name) = (self.name, self.login_name());
        if switch.names(name.to_bytes()) {
            let value = switch.value(name.to_bytes());
            if value == Some(TOO_LONG) {
                postgres.refuse_next(&format!(
                    "the pooler keeps a search_path of at most {REPORT_BYTES_MAX} bytes between transactions: use SET LOCAL, or \
                     ALTER ROLE ... SET"
                ));
            }
            let is_default = value.is_some_and(|it| it.to_bytes().ends_with(DEFAULT_MARK));
            let wanted = value.filter(|&it| it != LONG_DEFAULT && !is_default);
            postgres.set(name, wanted.or(self.default.as_deref()), Source::Session);
            self.told = None;
            if is_default {
                report_default(name, &postgres.value(name));
            } else if value.is_some() && UNREPORTED.contains(&name) {
                self.tell(postgres, postgres.value(name));
            }
        }
        if !is_new && !switch.names(&login_name) {
            return;
        }
        let (current, before) = (postgres.value(name), postgres.reset_value(name));
        let default = self.default.clone().unwrap_or_else(|| before.clone());
        let login = if is_new { (current != default).then_some(&*current) } else { switch.value(&login_name) };
        if let Some(login) = login.map(CStr::to_bytes) {
            if login.len() + login.iter().filter(|byte| b"'\\".contains(byte)).count() > LOGIN_BYTES_MAX {
                postgres.refuse_next(&format!(
                    "the pooler takes at most {LOGIN_BYTES_MAX} bytes for {} in a login: use ALTER ROLE ... SET, or connect \
                     without the pooler",
                    name.to_string_lossy()
                ));
            }
            report(&login_name, &distinct(name, login));
        }
        if login.unwrap_or(&default) != &*before {
            postgres.set(name, Some(&current), Source::Session);
            postgres.set(name, login.or(Some(&default)), Source::Login);
            self.default = Some(default);
        }
    }

    fn tell(&mut self, postgres: &Postgres, value: CString) {
        let told = if value.count_bytes() <= REPORT_BYTES_MAX {
            &value
        } else if value == self.default.clone().unwrap_or_else(|| postgres.reset_value(self.name)) {
            LONG_DEFAULT
        } else {
            TOO_LONG
        };
        report(self.name.to_bytes(), &distinct(self.name, told.to_bytes()));
        self.told = Some(value);
    }

    /// The parameter in which PgBouncer keeps the login's value.
    fn login_name(&self) -> Vec<u8> {
        [LOGIN, self.name.to_bytes()].concat()
    }
}

/// Reports a value as the default. PgBouncer gives new clients what their pool's first session has reported at its start: without
/// the mark, they would keep that value after `ALTER ROLE ... SET`, and a login that differs only in case would count as equal.
fn report_default(name: &CStr, value: &CStr) {
    let shown = if value.count_bytes() <= REPORT_BYTES_MAX { value } else { LONG_DEFAULT };
    report(name.to_bytes(), &[shown.to_bytes(), DEFAULT_MARK].concat());
}

//! The settings with which every session of Lakebase starts, in the engine, the operator and its commands.
//!
//! The owner of a database can set parameters for all sessions in it (`ALTER DATABASE … SET`), the superuser's included. Parameters
//! that a client sends at its start override those, and those of roles and of the configuration files.
//!
//! A caller joins the groups that apply to it, and appends its own needs, such as a time limit: the last value of a name counts.
//! `make generate` copies the groups to the operator's `api/engine_config.py`.

/// Names and values of parameters.
pub type Settings = &'static [(&'static str, &'static str)];

/// For every session, also one that runs a user's SQL. Other values would end the session, refuse its statements or lose its commit.
/// Any role may set these.
pub const ANY_SESSION: Settings = &[
    ("role", "none"),
    // A missing library would end the session at its start.
    ("local_preload_libraries", ""),
    ("default_transaction_read_only", "off"),
    ("default_transaction_deferrable", "off"),
    // At `serializable`, concurrent transactions could make a statement fail, and a replica refuses every statement.
    ("default_transaction_isolation", "read committed"),
    ("statement_timeout", "0"),
    ("transaction_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("synchronous_commit", "on"),
    ("exit_on_error", "off"),
];

/// For statements that Lakebase has written. Other values would change their meaning, their results or their cost. Any role may set
/// these.
pub const OWN_STATEMENTS: Settings = &[
    // Otherwise a name could lead to a user's function or operator.
    ("search_path", "pg_catalog,pg_temp"),
    ("standard_conforming_strings", "on"),
    ("array_nulls", "on"),
    ("transform_null_equals", "off"),
    ("quote_all_identifiers", "off"),
    ("DateStyle", "ISO"),
    ("check_function_bodies", "on"),
    ("row_security", "on"),
    ("restrict_nonsystem_relation_kind", ""),
    ("default_table_access_method", "heap"),
    // With a limit, a GIN index returns only some of the matching rows.
    ("gin_fuzzy_search_limit", "0"),
    ("lock_timeout", "0"),
    ("enable_hashjoin", "on"),
    ("enable_indexscan", "on"),
    ("enable_seqscan", "on"),
    ("enable_tidscan", "on"),
    ("jit", "off"),
];

/// For a superuser's session, which must run no code of users. PostgreSQL refuses the login of another role that sends these.
pub const AS_SUPERUSER: Settings =
    &[("session_preload_libraries", ""), ("session_replication_role", "origin"), ("event_triggers", "off")];

/// Keeps a superuser's statements out of the log and the statistics, because they are frequent or may contain a password.
pub const NOT_LOGGED: Settings = &[
    ("log_statement", "none"),
    ("log_min_error_statement", "panic"),
    ("log_min_duration_statement", "-1"),
    ("log_min_duration_sample", "-1"),
    ("log_transaction_sample_rate", "0"),
    ("pg_stat_statements.track", "none"),
];

/// Returns the start-up parameters for a login with these groups of settings.
#[must_use]
pub fn login<'a>(role: &'a [u8], database: &'a [u8], groups: &[&[(&'a str, &'a str)]]) -> Vec<(&'a str, &'a [u8])> {
    let settings = groups.iter().copied().flatten().map(|&(name, value)| (name, value.as_bytes()));
    [("user", role), ("database", database)].into_iter().chain(settings).collect()
}

/// Returns these groups of settings as the value of `PGOPTIONS`.
#[must_use]
pub fn pgoptions(groups: &[Settings]) -> String {
    let options =
        groups.iter().copied().flatten().map(|(name, value)| format!("-c {name}={}", value.replace(' ', "\\ ")));
    options.collect::<Vec<_>>().join(" ")
}

# Written by scripts/engine-config from `lakebase config-keys`: edit the engine, and run `make generate`.
"""What the operator must know of the engine: constants, PostgreSQL settings, and the keys of configuration files."""

from collections.abc import Mapping

POSTGRES_MAJOR = 17
"""The major version of PostgreSQL wherever a manifest, a status or a stored file names none."""
OLDEST_MINORS: tuple[tuple[int, int], ...] = (
    (
        17,
        11,
    ),
    (
        18,
        6,
    ),
)
"""Each major version of PostgreSQL that the engine supports, with its oldest usable minor release."""
COMPUTE_CACHE_BYTES_MIN = 16777216
"""A compute agent does not start with a smaller cache."""
DURABLE_LAG_BYTES_DEFAULT = 4294967296
"""Default of `backpressure.durable_lag_bytes` in compute.toml."""
LAG_LIMITS_IN_WAL_ROOM = 4
"""A compute agent assumes that the safekeepers' disks have room for this many times `durable_lag_bytes`."""
SAFEKEEPER_RESERVED_BYTES = 301989888
"""Bytes of a safekeeper's disk that hold no WAL by default: the headroom and the spare segments."""

FIXED_SETTINGS: Mapping[str, tuple[str, str]] = {
    "fsync": (
        "on",
        "it is what asks the engine to make WAL durable",
    ),
    "full_page_writes": (
        "off",
        "torn pages cannot matter: PGDATA is never started again after an unclean end",
    ),
    "wal_sync_method": (
        "fdatasync",
        "it is the call that waits for the quorum",
    ),
    "restart_after_crash": (
        "off",
        "after a crash the agent elects again and recovers from the safekeepers",
    ),
    "wal_init_zero": (
        "off",
        "segments need no zeros: the local disk is not the store",
    ),
    "archive_mode": (
        "off",
        "safekeepers keep the WAL",
    ),
    "summarize_wal": (
        "off",
        "a start leaves no earlier WAL to begin with, and all that follows would be kept",
    ),
    "recovery_prefetch": (
        "try",
        "the replay announces blocks through it",
    ),
    "hot_standby": (
        "on",
        "it is set by the agent for each start",
    ),
    "recovery_target_action": (
        "promote",
        "recovery belongs to the agent",
    ),
    "io_method": (
        "sync",
        "each backend has to read through the library, which fetches absent pages ahead",
    ),
    "file_copy_method": (
        "copy",
        "a clone of a file would lack its absent pages",
    ),
}
"""PostgreSQL settings with a fixed value: the value, and the reason."""

OWNED_SETTINGS: tuple[str, ...] = (
    "archive_cleanup_command",
    "archive_command",
    "archive_library",
    "config_file",
    "data_directory",
    "external_pid_file",
    "hba_file",
    "ident_file",
    "listen_addresses",
    "port",
    "primary_conninfo",
    "primary_slot_name",
    "recovery_end_command",
    "recovery_target",
    "recovery_target_inclusive",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_timeline",
    "recovery_target_xid",
    "restore_command",
    "unix_socket_directories",
    "wal_segment_size",
)
"""PostgreSQL settings that the compute agent sets itself."""

EMPTY_SETTINGS: Mapping[str, str] = {
    "debug_io_direct": "the agent reads WAL from the page cache",
    "synchronous_standby_names": "the safekeepers are the synchronous copies",
}
"""PostgreSQL settings that must be empty, with the reason."""

REFUSED_VALUES: tuple[tuple[str, str, str], ...] = (
    (
        "wal_level",
        "minimal",
        "must be replica or logical, else the log cannot be replayed",
    ),
)
"""Single values that a PostgreSQL setting may not have: name, value, and the rule to tell the user."""

# The settings of Lakebase's own sessions. `compute-postgres/src/session_settings.rs` has the reasons.
ANY_SESSION: Mapping[str, str] = {
    "role": "none",
    "local_preload_libraries": "",
    "default_transaction_read_only": "off",
    "default_transaction_deferrable": "off",
    "default_transaction_isolation": "read committed",
    "statement_timeout": "0",
    "transaction_timeout": "0",
    "idle_session_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
    "synchronous_commit": "on",
    "exit_on_error": "off",
}
OWN_STATEMENTS: Mapping[str, str] = {
    "search_path": "pg_catalog,pg_temp",
    "standard_conforming_strings": "on",
    "array_nulls": "on",
    "transform_null_equals": "off",
    "quote_all_identifiers": "off",
    "DateStyle": "ISO",
    "check_function_bodies": "on",
    "row_security": "on",
    "restrict_nonsystem_relation_kind": "",
    "default_table_access_method": "heap",
    "gin_fuzzy_search_limit": "0",
    "lock_timeout": "0",
    "enable_hashjoin": "on",
    "enable_indexscan": "on",
    "enable_seqscan": "on",
    "enable_tidscan": "on",
    "jit": "off",
}
AS_SUPERUSER: Mapping[str, str] = {
    "session_preload_libraries": "",
    "session_replication_role": "origin",
    "event_triggers": "off",
}
NOT_LOGGED: Mapping[str, str] = {
    "log_statement": "none",
    "log_min_error_statement": "panic",
    "log_min_duration_statement": "-1",
    "log_min_duration_sample": "-1",
    "log_transaction_sample_rate": "0",
    "pg_stat_statements.track": "none",
}

KEYS: Mapping[str, Mapping[str, str]] = {
    "compute": {
        "allow_untested_minor": "restart",
        "backpressure": "next_start",
        "backpressure.durable_lag_bytes": "next_start",
        "backpressure.ingest_lag_bytes": "next_start",
        "base_backup": "restart",
        "branch": "restart",
        "cluster": "restart",
        "data_dir": "restart",
        "end_with_term": "restart",
        "lease_wait_timeout": "restart",
        "listen": "restart",
        "listen.admin": "restart",
        "listen.metrics": "restart",
        "log_format": "restart",
        "page_service": "restart",
        "page_service.block_map_bytes": "restart",
        "page_service.cache_bytes": "restart",
        "page_service.drop_writes": "restart",
        "page_service.evict": "restart",
        "page_service.fill_timeout": "restart",
        "page_service.hot_blocks": "restart",
        "page_service.shards": "next_start",
        "page_service.shards.begin": "next_start",
        "page_service.shards.end": "next_start",
        "page_service.shards.generation": "next_start",
        "page_service.shards.pages": "next_start",
        "page_service.shards.shard": "next_start",
        "page_service.skip_replay": "restart",
        "page_service.stripe_blocks": "next_start",
        "page_service.version": "next_start",
        "postgres": "restart",
        "postgres.bin_dir": "restart",
        "postgres.handover_dir": "restart",
        "postgres.hba_file": "restart",
        "postgres.ident_file": "restart",
        "postgres.isolation": "restart",
        "postgres.listen_addresses": "restart",
        "postgres.log": "restart",
        "postgres.parameters": "restart",
        "postgres.port": "restart",
        "postgres.reloadable": "reload",
        "postgres.replication_role": "restart",
        "postgres.socket_dir": "restart",
        "postgres.stop_timeout": "restart",
        "postgres.test_in_place_tablespaces": "restart",
        "postgres.user": "restart",
        "postgres.vfs_library": "restart",
        "safekeepers": "reload",
        "safekeepers.append": "reload",
        "safekeepers.member": "reload",
        "safekeepers.replication": "reload",
        "standby": "restart",
        "tls": "restart",
        "tls.ca": "restart",
        "tls.certificate": "restart",
        "tls.i_know_this_is_insecure": "restart",
        "tls.key": "restart",
        "tls.mode": "restart",
        "writer": "restart",
    },
    "pageserver": {
        "begin": "restart",
        "block_cache_bytes": "restart",
        "branch": "restart",
        "cache_bytes": "restart",
        "cluster": "restart",
        "data_dir": "restart",
        "end": "restart",
        "generation": "restart",
        "index_cache_bytes": "restart",
        "ingest": "restart",
        "ingest.backlog_bytes_max": "restart",
        "ingest.freeze_bytes": "restart",
        "ingest.freeze_interval": "restart",
        "ingest.layer_bytes_target": "restart",
        "ingest.length_lists_from_bytes": "restart",
        "ingest.test_ingest_delay_ms": "restart",
        "ingest.test_stall_compaction": "restart",
        "listen": "restart",
        "listen.admin": "restart",
        "listen.metrics": "restart",
        "listen.pages": "restart",
        "log_format": "restart",
        "object_storage": "restart",
        "retention": "restart",
        "retention.history": "restart",
        "retention.history_bytes": "restart",
        "retention.lease_period": "restart",
        "safekeepers": "restart",
        "safekeepers.append": "restart",
        "shard": "restart",
        "tls": "restart",
        "tls.ca": "restart",
        "tls.certificate": "restart",
        "tls.i_know_this_is_insecure": "restart",
        "tls.key": "restart",
        "tls.mode": "restart",
        "wait_limit": "restart",
    },
    "safekeeper": {
        "archive": "restart",
        "archive.object_storage": "restart",
        "catch_up": "restart",
        "catch_up.rate": "restart",
        "cores": "restart",
        "data_dir": "restart",
        "disk": "restart",
        "disk.headroom": "restart",
        "disk.spare_segments": "restart",
        "listen": "restart",
        "listen.admin": "restart",
        "listen.append": "restart",
        "listen.metrics": "restart",
        "listen.replication": "restart",
        "log_format": "restart",
        "member": "restart",
        "replication": "restart",
        "replication.slot_lag_max": "restart",
        "replication.slot_silence_max": "restart",
        "replication.users_file": "restart",
        "tls": "restart",
        "tls.ca": "restart",
        "tls.certificate": "restart",
        "tls.i_know_this_is_insecure": "restart",
        "tls.key": "restart",
        "tls.mode": "restart",
    },
    "shipper": {
        "backup_after_bytes": "restart",
        "backups": "restart",
        "branch": "restart",
        "cluster": "restart",
        "listen": "restart",
        "listen.admin": "restart",
        "listen.metrics": "restart",
        "log_format": "restart",
        "safekeepers": "restart",
        "safekeepers.append": "restart",
        "tls": "restart",
        "tls.ca": "restart",
        "tls.certificate": "restart",
        "tls.i_know_this_is_insecure": "restart",
        "tls.key": "restart",
        "tls.mode": "restart",
    },
}
"""For each role, the keys and tables of its file, and what a change needs: `restart`, `reload` or `next_start`."""

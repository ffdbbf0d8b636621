//! State outside relation pages, replayed from WAL and compared with the files of PostgreSQL servers.

#[path = "../../../wal/tests/postgres/mod.rs"]
mod postgres;
#[path = "../../../redo/tests/oracle/record_types.rs"]
mod record_types;
#[path = "../../../wal/tests/recovery/mod.rs"]
mod recovery;
mod slot;
#[path = "../../../wal/tests/soak/mod.rs"]
mod soak;
mod state;

mod files_of_a_server;
mod garbage;

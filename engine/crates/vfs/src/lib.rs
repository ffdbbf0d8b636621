//! `liblakebase_vfs.so`: the virtual disk between an unmodified PostgreSQL and the kernel.
//!
//! PostgreSQL loads it with `LD_PRELOAD`. It publishes WAL writes to the compute agent, and promises that a flush of WAL returns
//! only when the agent has settled it, that no byte goes to a client without a read lease, and that a read of a relation returns
//! only blocks that are on the local disk; it asks the agent for the others. It may not know about WAL records, terms, quorums or
//! page servers: the agent decides about them, and tells the library through shared memory (`vfs-abi`).
//!
//! Rules for this code: PostgreSQL forks without exec, so state is process-wide, and [`start`] sets it once before `main`. Hooks
//! run in critical sections and signal handlers, so they start no threads, allocate nothing, take no lock of the library, and
//! leave the `errno` that the caller expects. A program that is not a PostgreSQL server is left alone, but if such a server
//! started it, it may open no relation file. A PostgreSQL server without a valid agent does not start.
//!
//! Where to read next: `hooks.rs` (the calls), `wal.rs` and `wal_lock.rs` (publish and wait), `bulk_writer.rs` (backpressure),
//! `own_commit.rs`, `lease.rs` and `timely.rs` (send),
//! `relation.rs` and `slru.rs` (blocks), `streams.rs`, `detours.rs` and `guard.rs` (other ways to a relation file),
//! `handover.rs` (clients' connections), `backend.rs`, `running_transactions.rs`, `shared_buffers.rs` and `activity.rs`
//! (PostgreSQL's own state), `detail.rs` (reasons in PostgreSQL's errors), `pooled.rs` (the settings of the pooler's clients),
//! `mirror_session.rs` (the rights of the lakehouse's mirror), `slots.rs` (logical slots), `sequences.rs` (a clean stop),
//! `skipped_replay.rs` and `free_space.rs` (replicas), `new_relations.rs` (gaps in WAL), `slow_disk.rs` (dropped writes),
//! `dropped_wal.rs` (WAL that is not on the disk), `receiver_replies.rs` (fewer messages of a replica),
//! `server_log.rs` (no values in the log), `sort_order.rs` (outdated collations),
//! `custom_wal.rs` (WAL of extensions), `wal_budget.rs` and `temporary.rs` (the budgets of the disk), `trust.rs` (start).
#![deny(unsafe_code)]
#![cfg_attr(test, allow(dead_code, reason = "hooks and constructor would replace the test program's own system calls"))]

mod activity;
mod alter_system;
pub mod backend;
mod bulk_writer;
mod custom_wal;
#[cfg(not(test))]
mod deferred;
mod detail;
#[cfg(not(test))]
mod detours;
mod dropped_wal;
mod erasure;
pub mod fd_table;
mod free_space;
pub mod futex;
#[cfg(not(test))]
mod guard;
mod handover;
#[cfg(not(test))]
mod hooks;
pub mod lease;
mod map_budget;
mod mirror_session;
mod names;
mod new_relations;
mod open_relation;
mod own_commit;
mod page;
pub mod paths;
#[cfg(not(test))]
mod pooled;
mod program_memory;
mod real;
mod receiver_replies;
pub mod relation;
pub mod report;
mod running_transactions;
mod sequences;
mod server;
mod server_log;
mod shared_buffers;
mod skipped_replay;
mod slots;
mod slow_disk;
mod slru;
mod sort_order;
#[cfg(not(test))]
mod streams;
mod temporary;
mod timely;
mod trust;
pub mod wal;
mod wal_budget;
mod wal_lock;

/// The constructor: connects a PostgreSQL server with its agent, or ends it with one line on stderr. Leaves other programs alone.
#[cfg(not(test))]
#[allow(unsafe_code, reason = "reads the raw arguments of the program")]
extern "C" fn start(argument_count: core::ffi::c_int, arguments: *const *mut core::ffi::c_char) {
    real::resolve_all();
    if guard::begin() || !trust::is_postgres_server() {
        return;
    }
    match trust::establish() {
        Ok(server) => {
            if !timely::prepare() {
                report::line(format_args!(
                    "no restartable sequences (rseq): a backend that is frozen right before it sends an answer may send it after \
                     the read lease"
                ));
            }
            // SAFETY: the program's arguments, before its `main` reads them.
            unsafe { trust::answer_challenge(argument_count, arguments) };
            server_log::prepare();
            sort_order::prepare();
            pooled::prepare();
            skipped_replay::prepare();
            free_space::prepare();
            new_relations::prepare();
            slru::prepare();
            mirror_session::prepare();
            custom_wal::prepare();
            dropped_wal::prepare();
            receiver_replies::prepare();
            server::set(server);
        }
        Err(refusal) => report::refuse(format_args!("{refusal}; PostgreSQL is not started")),
    }
}

// SAFETY: `.init_array` holds pointers to functions that the loader calls once, before `main`, with (argc, argv, envp); a C
// function may ignore the last ones. `start` uses nothing that is initialised later.
#[cfg(not(test))]
#[allow(unsafe_code, reason = "the loader finds a constructor by its link section")]
#[used]
#[unsafe(link_section = ".init_array")]
static START: extern "C" fn(core::ffi::c_int, *const *mut core::ffi::c_char) = start;

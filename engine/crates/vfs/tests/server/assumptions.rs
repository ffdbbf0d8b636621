//! Compiles `assumptions.c` against the headers of each major.

use crate::cluster::{major_of, pg_config, programs};
use std::{
    env,
    path::PathBuf,
    process::{Command, Output},
};
use vfs_abi::majors::{SERVERS, ServerFacts};

fn programs_of(major: u32) -> PathBuf {
    let variable = format!("LAKEBASE_PG{major}");
    match env::var_os(&variable).filter(|directory| !directory.is_empty()) {
        Some(directory) => directory.into(),
        None if major_of(programs()) == major => programs().to_owned(),
        None => panic!("set {variable} to the program directory of PostgreSQL {major}, as build/env.sh does"),
    }
}

fn compile(facts: &ServerFacts) -> Output {
    let programs = programs_of(facts.major);
    let definitions = [
        ("MAJOR", facts.major as usize),
        ("BACKGROUND_WORKER", facts.background_worker as usize),
        ("WAL_SENDER", facts.wal_sender as usize),
        ("STANDALONE", facts.standalone as usize),
        ("CHECKPOINTER", facts.checkpointer as usize),
        ("STARTUP", facts.startup as usize),
        ("WAL_RECEIVER", facts.wal_receiver as usize),
        ("HAS_ASYNCHRONOUS_IO", facts.has_asynchronous_io.into()),
        ("PLAN_TEXT", facts.plan_text),
        ("PLAN_COLUMNS", facts.plan_columns),
        ("BUFFER_LOCK", facts.buffer_lock),
    ];
    Command::new("cc")
        .args(["-std=gnu23", "-fsyntax-only", "-D_GNU_SOURCE", "-I", &pg_config(&programs, "--includedir-server")])
        .args(definitions.map(|(name, value)| format!("-DOUR_{name}={value}")))
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/assumptions.c"))
        .output()
        .unwrap()
}

#[test]
fn assumptions_hold_in_the_headers_of_each_major() {
    for facts in &SERVERS {
        let output = compile(facts);
        assert!(output.status.success(), "{}: {}", facts.major, String::from_utf8_lossy(&output.stderr));
    }
}

#[test]
fn wrong_assumption_fails() {
    let output = compile(&ServerFacts { startup: SERVERS[0].startup, ..SERVERS[1] });
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("B_STARTUP"));
}

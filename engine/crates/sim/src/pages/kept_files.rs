//! Kept files, in the order of `pageserver/src/kept_files.rs`. A file is one bit, and is never changed or removed.

use std::rc::Rc;

use shardstore::{ShardMap, Standing};

use super::{
    cases::Case,
    server::{PAUSE, Server},
    store::Write,
};

/// The kept files of an owner.
#[derive(Default)]
struct Files {
    contents: u64,
    /// Sequence of this owner's newest object.
    sequence: u64,
    /// Whether the owner has taken over its parent's files, and has to write an object of its own.
    is_inherited: bool,
}

/// Loads the kept files once the shard serves, and then keeps new ones while there are faults.
pub async fn keep(server: Rc<Server>) {
    let world = &server.world;
    if server.machine().standing() == Standing::Joining {
        server.until(|machine| machine.standing() == Standing::Serving).await;
    }
    if server.span.range.begin != 0 {
        return server.has_kept_files.set(true);
    }
    let mut files = loop {
        match load(&server).await {
            Some(files) => break files,
            None => world.tasks.sleep(PAUSE).await,
        }
    };
    server.has_kept_files.set(true);
    while files.is_inherited || world.has_faults() {
        if !std::mem::take(&mut files.is_inherited) {
            world.tasks.sleep(world.range(1, 200)).await;
            files.contents |= 1 << world.range(0, 64);
        }
        files.sequence += 1;
        while put(&server, &files).await.is_none() {
            world.tasks.sleep(PAUSE).await;
        }
        if !server.process.is_running() || server.machine().standing() != Standing::Serving {
            return;
        }
        *world.confirmed_files.borrow_mut().entry(server.branch).or_default() |= files.contents;
        world.check_kept_files(server.branch);
    }
}

/// The shard's newest object, or for an heir without one its parent's; `None` if a request fails.
async fn load(server: &Server) -> Option<Files> {
    let (world, shard) = (&server.world, server.span.shard);
    let handover = server.machine().shard_map().and_then(ShardMap::metadata_handover);
    // The parent's object is read first, because a sweep may remove it as soon as any owner of the heir has written an object.
    let inherited = match handover.filter(|(_, heir)| *heir == shard) {
        Some((parent, _)) => {
            Some(world.read(|store| store.log(server.branch).newest_files(parent)).await?.map_or(0, |(_, files)| files))
        }
        None => None,
    };
    Some(match world.read(|store| store.log(server.branch).newest_files(shard)).await? {
        Some(((generation, sequence), contents)) => {
            let sequence = if generation == server.generation { sequence } else { 0 };
            Files { contents, sequence, is_inherited: false }
        }
        None => {
            let contents = inherited.unwrap_or(0);
            world.count_if(contents & world.confirmed_files(server.branch) != 0, Case::FilesInherited);
            Files { contents, sequence: 0, is_inherited: inherited.is_some() }
        }
    })
}

/// Writes an object, checks the claims, and reads the shard map; `None` if a request fails.
async fn put(server: &Rc<Server>, files: &Files) -> Option<()> {
    let write = Write::Files(server.span.shard, (server.generation, files.sequence), files.contents);
    if !server.world.write(server, write).await? || !server.is_owner().await? {
        server.end("another process keeps the files");
        return Some(());
    }
    server.read_map().await
}

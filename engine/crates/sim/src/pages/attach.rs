//! The start of a page server, in the order of `pageserver/src/attach.rs`: look, register, claim, look again.

use std::rc::Rc;

use layers::LayerId;
use pgtypes::Lsn;
use shardstore::{Answer, Attach, AttachError, Attaching, ShardMachine, Start};

use super::{
    cases::Case,
    server::{PAUSE, Server},
    store::Write,
};

/// Layer numbers that each process of one generation has for itself.
const NUMBERS_OF_A_LIFE: u64 = 10_000;

impl Server {
    /// Takes the shard over; `None` if it is retired or removed, or has a newer owner.
    pub async fn attach(self: &Rc<Self>) -> Option<ShardMachine> {
        let world = &self.world;
        self.find_start().await?;
        world.tasks.sleep(world.latency()).await;
        world.safekeepers(self.branch).register(self.span.shard, self.generation).then_some(())?;
        loop {
            match self.claim().await {
                Some(true) => break,
                Some(false) => return None,
                None => world.tasks.sleep(PAUSE).await,
            }
        }
        let start = self.find_start().await?;
        let manifest = &start.manifest;
        world.note(format_args!("{self}: starts from manifest {}-{}", manifest.generation.0, manifest.sequence));
        if manifest.sequence == 0 {
            let file_end = |id| world.store.borrow().layers.get(&id).map_or(Lsn::INVALID, |file| file.lsns.through);
            let is_cut = manifest.layers.iter().any(|layer| layer.lsns.through < file_end(layer.id));
            world.count_if(is_cut, Case::CutPositions);
        }
        // The product lists its layers here, which takes time.
        world.tasks.sleep(world.latency()).await;
        Some(ShardMachine::new(start, self.generation, self.life * NUMBERS_OF_A_LIFE + 1))
    }

    /// Whether this process has written the layer.
    pub fn has_written(&self, layer: LayerId) -> bool {
        (layer.branch, layer.shard, layer.generation, layer.number / NUMBERS_OF_A_LIFE)
            == (self.branch, self.span.shard, self.generation, self.life)
    }

    async fn find_start(&self) -> Option<Start> {
        let mut attach = Attach::new(self.branch, self.span);
        loop {
            let request = attach.request();
            let answer = self.world.read(|store| store.answer(request)).await;
            match attach.handle_answer(answer.unwrap_or(Answer::Failed)) {
                Ok(Attaching::Continue) => {}
                Ok(Attaching::Wait(_)) => self.world.tasks.sleep(2 * PAUSE).await,
                Ok(Attaching::Ready(start)) => {
                    return Some(*start).filter(|start| start.manifest.generation <= self.generation);
                }
                Err(AttachError::Retired | AttachError::NotListed) => return None,
                Err(error) => {
                    // A sweep may remove the manifests of a retired shard or removed branch between two requests.
                    if self.world.store.borrow().is_live(self.branch, self.span.shard) {
                        self.world.fail(format!("{self} cannot attach: {error}"));
                    }
                    return None;
                }
            }
        }
    }

    /// Claims the shard as `remote_storage::ShardStore` does; `false` if it has a newer owner, `None` if a request fails. A
    /// generation has only one disk here, so an existing claim of this generation is this server's own.
    async fn claim(self: &Rc<Self>) -> Option<bool> {
        let shard = self.span.shard;
        if self.world.read(|store| store.log(self.branch).newest_claim(shard)).await? < Some(self.generation) {
            self.world.write(self, Write::Claim(shard, self.generation)).await?;
        }
        self.is_owner().await
    }

    /// Whether no higher generation is claimed; `None` if the request fails.
    pub async fn is_owner(&self) -> Option<bool> {
        self.world.read(|store| store.log(self.branch).newest_claim(self.span.shard) <= Some(self.generation)).await
    }
}

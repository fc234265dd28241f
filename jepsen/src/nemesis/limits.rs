//! A process that can open no more files: new connections and new segments fail.

use anyhow::Result;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::{Fault, Hit, World, kill};
use crate::cluster::FileLimit;

/// Number of files that the process may open in addition to those already open.
const SPARE: u64 = 2;

/// Exhausts the limit of open files. Healing restarts the node if it has exited.
#[derive(Debug, Default)]
pub(super) struct Files {
    hit: Option<(u64, u32, u64)>,
}

impl Fault for Files {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let node = world.any()?;
            let process = world.cluster.node(node)?;
            let before = process.limit_files(FileLimit::Spare(SPARE))?;
            self.hit = process.pid().map(|pid| (node, pid, before));
            let summary = format!("{node} may open {SPARE} more files");
            Ok(Hit::out(&[node], true, summary))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        async move {
            let Some((node, pid, before)) = self.hit else { return Ok(()) };
            if world.cluster.node(node)?.has_died() {
                world.note_end(node)?;
            }
            let process = world.cluster.node(node)?;
            if !process.runs() {
                return kill::start_again(&[node], world);
            }
            // A process that was restarted in the meantime already has the original limit.
            if process.pid() == Some(pid) {
                process.limit_files(FileLimit::Exactly(before))?;
            }
            Ok(())
        }
        .boxed()
    }
}

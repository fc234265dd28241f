//! Restarts a node repeatedly, as in a crash loop. Its resource use must not grow with the number
//! of starts.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_testkit::until;

use super::{Fault, Hit, World};

/// The number of consecutive starts (`STARTS`), and the number of starts after which all files that
/// are created only once exist (`SETTLED`).
const STARTS: u64 = 12;
const SETTLED: u64 = 4;
/// How long a process runs: the minimum and the maximum random addition, in milliseconds.
const LIFE_MS: (u64, u64) = (200, 1_800);
/// How long a process may take to stop after SIGTERM.
const STOP_WAIT: Duration = Duration::from_secs(20);
/// Allowed growth of disk use, in journal files. Some growth is expected because the load
/// continues.
const FILES_MAX: u64 = 3;
/// Timeout for a node to delete the files that it no longer needs.
const TIDY_WAIT: Duration = Duration::from_secs(30);

/// A dozen short runs of a node, ended alternately by SIGKILL and SIGTERM.
#[derive(Debug)]
pub(super) struct Restarts;

impl Fault for Restarts {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let node = world.any()?;
            let mut settled = 0;
            for number in 1..=STARTS {
                let process = world.cluster.node(node)?;
                if process.has_died() {
                    let summary = format!("node {node} exited on its own: {}", process.end());
                    world.remarks.deaths.push(summary);
                } else if number.is_multiple_of(2) {
                    process.terminate(STOP_WAIT).await?;
                } else {
                    process.kill()?;
                }
                let process = world.cluster.node(node)?;
                if number == SETTLED {
                    settled = process.disk().taken()?;
                }
                process.start()?;
                let (least, more) = LIFE_MS;
                tokio::time::sleep(Duration::from_millis(least + world.rng.below(more))).await;
            }
            let process = world.cluster.node(node)?;
            let most = settled + FILES_MAX * process.journal_file_bytes();
            let tidy = until(
                "disk use to return to its level before the restarts",
                TIDY_WAIT,
                async || {
                    let taken = process.disk().taken()?;
                    ensure!(
                        taken <= most,
                        "{taken} bytes are in use, {settled} were after {SETTLED} starts"
                    );
                    Ok(())
                },
            );
            if let Err(error) = tidy.await {
                world.remarks.deaths.push(format!("node {node}, {STARTS} starts: {error:#}"));
            }
            Ok(Hit::hindered(&[node], true, format!("{node} was started {STARTS} times")))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, _world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        std::future::ready(Ok(())).boxed()
    }
}

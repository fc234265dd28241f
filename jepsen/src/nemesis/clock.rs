//! Makes the wall clock jump. The monotonic clock is not affected, because it cannot jump.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_testkit::until;

use super::{Fault, Hit, World};
use crate::cluster::Node;

const MINUTE: i64 = 60;
const DAY: i64 = 24 * 60 * MINUTE;
/// Possible sizes of a clock jump, forwards or backwards.
const JUMPS: [i64; 4] = [3 * MINUTE, 17 * MINUTE, DAY, 365 * DAY];
/// How often a strobing clock jumps back and forth (`STROBES`), and how long it stays at each value
/// (`STROBE`). The latter is longer than a process needs to notice the jump.
const STROBES: u64 = 3;
const STROBE: Duration = Duration::from_millis(1_200);
/// Timeout for a process to pick up a clock change.
const EFFECT_WAIT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Targets {
    One,
    All,
}

/// A jump of wall clocks. Healing resets them.
#[derive(Debug)]
pub(super) struct Clocks {
    targets: Targets,
    is_strobe: bool,
    hit: Vec<u64>,
}

impl Clocks {
    pub(super) const fn one() -> Self {
        Self { targets: Targets::One, is_strobe: false, hit: Vec::new() }
    }

    pub(super) const fn all() -> Self {
        Self { targets: Targets::All, is_strobe: false, hit: Vec::new() }
    }

    pub(super) const fn strobe() -> Self {
        Self { targets: Targets::One, is_strobe: true, hit: Vec::new() }
    }

    async fn set(&self, world: &mut World<'_>, seconds: i64) -> Result<bool> {
        let mut bit = true;
        for node in &self.hit {
            let node = world.cluster.node(*node)?;
            node.clock()?.set(seconds)?;
            bit &= is_offset_applied(node, seconds).await?;
        }
        Ok(bit)
    }
}

impl Fault for Clocks {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            self.hit = match self.targets {
                Targets::One => vec![world.leader()?],
                Targets::All => world.all(),
            };
            let jump = JUMPS[usize::try_from(world.rng.below(4))?];
            let seconds = if world.rng.below(2) == 0 { jump } else { -jump };
            let mut bit = self.set(world, seconds).await?;
            if self.is_strobe {
                for _ in 0..STROBES {
                    for to in [-seconds, seconds] {
                        tokio::time::sleep(STROBE).await;
                        bit &= self.set(world, to).await?;
                    }
                }
            }
            let summary = format!("the clocks of {:?} are off by {seconds:+} s", self.hit);
            Ok(Hit::hindered(&self.hit, bit, summary))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        async move {
            for node in &self.hit {
                world.cluster.node(*node)?.clock()?.set(0)?;
            }
            Ok(())
        }
        .boxed()
    }
}

/// Waits until a node's process uses a clock that is off by `seconds`. Returns false on timeout.
pub(super) async fn is_offset_applied(node: &Node, seconds: i64) -> Result<bool> {
    let (clock, pid) = (node.clock()?, node.pid());
    let believed = until("the process to pick up the clock offset", EFFECT_WAIT, || async {
        let is_wrong = pid.map(|pid| clock.is_wrong_for(pid, seconds)).transpose()?;
        ensure!(is_wrong == Some(true), "not yet");
        Ok(())
    });
    Ok(believed.await.is_ok())
}

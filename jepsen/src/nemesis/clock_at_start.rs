//! Wall clocks that are already wrong when nodes start, so no process sees a jump. They are
//! corrected either while the nodes run or before their next start.

use anyhow::Result;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::clock::is_offset_applied;
use super::kill::{kill_at_once, start_again};
use super::{Fault, Hit, World};
use crate::initial_state::draw_clocks;

/// Clocks that are wrong from the start of their nodes. If the run's initial state has wrong
/// clocks, the fault uses those. Otherwise it restarts nodes with new clock offsets.
#[derive(Debug, Default)]
pub(super) struct ClockAtStart {
    hit: Vec<u64>,
}

impl Fault for ClockAtStart {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let mut wrong = wrong_clocks(world)?;
            if wrong.is_empty() {
                let nodes = world.all();
                let offsets = draw_clocks(&mut world.rng, u64::try_from(nodes.len())?);
                // Skip nodes that another fault keeps down, because that fault must restart them.
                let is_hit =
                    |(node, offset): &(u64, i64)| *offset != 0 && !world.out.contains(node);
                wrong = nodes.into_iter().zip(offsets).filter(is_hit).collect();
                self.hit = wrong.iter().map(|(node, _)| *node).collect();
                kill_at_once(&self.hit, world).await?;
                for (node, offset) in &wrong {
                    world.cluster.node(*node)?.clock()?.set(*offset)?;
                }
                start_again(&self.hit, world)?;
            }
            self.hit = wrong.iter().map(|(node, _)| *node).collect();
            let mut bit = !wrong.is_empty();
            for (node, offset) in &wrong {
                bit &= is_offset_applied(world.cluster.node(*node)?, *offset).await?;
            }
            let summary =
                format!("clocks have been ahead since the nodes started, in seconds: {wrong:?}");
            let misleads_majority = 2 * self.hit.len() > world.all().len();
            Ok(Hit { misleads_majority, ..Hit::hindered(&self.hit, bit, summary) })
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        async move {
            let is_for_next_start = world.rng.below(2) == 0;
            for node in &self.hit {
                let is_restarted = is_for_next_start && !world.out.contains(node);
                if is_restarted {
                    kill_at_once(&[*node], world).await?;
                }
                world.cluster.node(*node)?.clock()?.set(0)?;
                if is_restarted {
                    start_again(&[*node], world)?;
                }
            }
            Ok(())
        }
        .boxed()
    }
}

/// The nodes whose clock is currently wrong, with how far it is ahead.
fn wrong_clocks(world: &mut World<'_>) -> Result<Vec<(u64, i64)>> {
    let mut wrong = Vec::new();
    for node in world.all() {
        let offset = world.cluster.node(node)?.clock()?.offset()?;
        wrong.extend((offset != 0).then_some((node, offset)));
    }
    Ok(wrong)
}

//! `quipu shard`: moves shards manually.

use quipu_client::{NodeId, ShardId};

use crate::args::{Global, ShardVerb};
use crate::confirm::confirm;
use crate::{connect, output, racks, waiting};

/// Runs the subcommand.
pub fn run(global: &Global, verb: ShardVerb) -> anyhow::Result<()> {
    connect::block_on(async {
        let admin = connect::client(global).await?.admin();
        match verb {
            ShardVerb::Move { shard, to, no_wait, yes } => {
                if racks::warn_of_shard_move(&admin, shard, &to).await {
                    confirm(&shard.to_string(), yes, "makes the shard depend on one rack")?;
                }

                let to: Vec<NodeId> = to.into_iter().map(NodeId::new).collect();
                admin.move_replicas(ShardId::new(shard), &to).await?;
                if no_wait { Ok(()) } else { waiting::for_moves(&admin, Some(shard)).await }
            }
            ShardVerb::Lead { shard, node } => {
                admin.transfer_leader(ShardId::new(shard), NodeId::new(node)).await?;
                output::note(&format!("node {node} leads shard {shard}"));
                Ok(())
            }
        }
    })
}

//! `quipu cluster scale` under load.

use anyhow::{Result, ensure};
use quipu_client::NewTopic;

use crate::cli::operator::Operator;
use crate::cluster::elasticity::rig::{Rig, TOPIC};

/// Scales to these nodes, and returns the command's messages.
async fn scale(rig: &mut Rig, nodes: &[u64], flags: &[&str]) -> Result<String> {
    let addresses = nodes.iter().map(|id| rig.cluster.node(*id).peer_address().to_string());
    let addresses = addresses.collect::<Vec<_>>().join(",");
    let args = [&["cluster", "scale", &addresses, "--yes"], flags].concat();
    Ok(Operator::of(&rig.cluster)?.run(&args).await?.good()?.stderr)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_that_is_scaled_to_three_may_be_lost() -> Result<()> {
    let mut rig = Rig::start_with(1, &["audit.enabled=true"]).await?;
    rig.admin().create_topic(NewTopic::new("early")).await?;
    rig.cluster.add_node()?;
    rig.cluster.add_node()?;
    scale(&mut rig, &[1, 2, 3], &[]).await?;
    // The client of the load may know only the first node.
    let admin = rig.cluster.client().await?.admin();
    rig.cluster.node(1).kill()?;
    for topic in [TOPIC, "__audit"] {
        let topic = admin.describe_topic(topic).await?;
        ensure!(topic.replication == 3, "{topic:?}");
    }
    admin.reset_offsets("sms", [(TOPIC, 0, 3)]).await?;
    Operator::of(&rig.cluster)?.run(&["pub", "early", "120"]).await?.good()?;
    let again = scale(&mut rig, &[1, 2, 3], &[]).await?;
    ensure!(again.contains("nothing to do"), "{again}");
    rig.cluster.node(1).start()?;
    rig.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: replicas move three times"]
async fn three_nodes_become_five_then_three_while_one_is_down_and_then_one() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    rig.cluster.add_node()?;
    rig.cluster.add_node()?;
    scale(&mut rig, &[1, 2, 3, 4, 5], &[]).await?;
    let partitions = rig.admin().describe_topic(TOPIC).await?.partitions;
    ensure!(partitions.iter().any(|it| it.replicas.contains(&5)), "{partitions:?}");
    rig.cluster.retire(5)?;
    scale(&mut rig, &[1, 2, 3], &["--remove-only"]).await?;
    rig.cluster.retire(4)?;
    scale(&mut rig, &[2], &["--lower-replication"]).await?;
    rig.cluster.retire(1)?;
    rig.cluster.retire(3)?;
    rig.goes_on().await?;
    rig.end().await
}

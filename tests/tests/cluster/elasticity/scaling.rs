//! `quipu cluster scale` under load.

use anyhow::{Result, ensure};
use quipu_client::NewTopic;

use crate::cli::operator::Operator;
use crate::cluster::elasticity::field::{Field, TOPIC};

/// Scales to these nodes, and returns the command's messages.
async fn scale(field: &mut Field, nodes: &[u64], flags: &[&str]) -> Result<String> {
    let addresses = nodes.iter().map(|id| field.cluster.node(*id).peer_address().to_string());
    let addresses = addresses.collect::<Vec<_>>().join(",");
    let words = [&["cluster", "scale", &addresses, "--yes"], flags].concat();
    Ok(Operator::of(&field.cluster)?.run(&words).await?.good()?.stderr)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_that_is_scaled_to_three_may_be_lost() -> Result<()> {
    let mut field = Field::start_with(1, &["audit.enabled=true"]).await?;
    field.admin().create_topic(NewTopic::new("early")).await?;
    field.cluster.add_node()?;
    field.cluster.add_node()?;
    scale(&mut field, &[1, 2, 3], &[]).await?;
    // The client of the load may know only the first node.
    let admin = field.cluster.client().await?.admin();
    field.cluster.node(1).kill()?;
    for topic in [TOPIC, "__audit"] {
        let topic = admin.describe_topic(topic).await?;
        ensure!(topic.replication == 3, "{topic:?}");
    }
    admin.reset_offsets("sms", [(TOPIC, 0, 3)], false).await?;
    Operator::of(&field.cluster)?.run(&["pub", "early", "120"]).await?.good()?;
    let again = scale(&mut field, &[1, 2, 3], &[]).await?;
    ensure!(again.contains("nothing to do"), "{again}");
    field.cluster.node(1).start()?;
    field.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: replicas move three times"]
async fn three_nodes_become_five_then_three_while_one_is_down_and_then_one() -> Result<()> {
    let mut field = Field::start(3).await?;
    field.cluster.add_node()?;
    field.cluster.add_node()?;
    scale(&mut field, &[1, 2, 3, 4, 5], &[]).await?;
    let partitions = field.admin().describe_topic(TOPIC).await?.partitions;
    ensure!(partitions.iter().any(|it| it.replicas.contains(&5)), "{partitions:?}");
    field.cluster.retire(5)?;
    scale(&mut field, &[1, 2, 3], &["--remove-only"]).await?;
    field.cluster.retire(4)?;
    scale(&mut field, &[2], &["--lower-replication"]).await?;
    field.cluster.retire(1)?;
    field.cluster.retire(3)?;
    field.goes_on().await?;
    field.end().await
}

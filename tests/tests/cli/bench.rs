//! `quipu bench`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_testkit::{DevNode, signal, until};

use super::operator::Operator;

const WAIT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_way_to_end_a_run_leaves_its_topic() -> Result<()> {
    let node = DevNode::start(&[]).await?;
    let (operator, servers) = (Operator::new()?, node.client_address().to_string());
    let run = async |line: &str| {
        let args: Vec<&str> = line.split(' ').collect();
        operator.run_with(&args, &[("QUIPU_SERVERS", &servers)]).await
    };
    let topics = async || anyhow::Ok(run("topic list -o raw").await?.good()?.stdout);

    for flag in ["--record-bytes=0", "--duration=0s", "--partitions=0", "--producers=0"] {
        let refused = run(&format!("bench {flag}")).await?;
        ensure!(refused.code == Some(2) && refused.stderr.contains("more than 0"), "{refused:?}");
    }

    // Nothing listens on this port, as on that of a node that is down.
    let line = "bench --rate=10 --warmup=0s --duration=500ms --node-metrics=127.0.0.1:1 -o json";
    let ended = run(line).await?.good()?;
    ensure!(ended.json()?["due"] == 5, "{ended:?}");
    ensure!(ended.stderr.contains("omits what the nodes used"), "{ended:?}");
    ensure!(!topics().await?.contains("bench-"));

    let mut command = operator.command(&["bench", "--rate=10", "-p", "1", "--duration=1h"])?;
    let mut child = command.env("QUIPU_SERVERS", &servers).spawn()?;
    let topic = until("the topic of the run", WAIT, async || {
        let names = topics().await?;
        Ok(names.lines().find(|it| it.starts_with("bench-")).context("none")?.to_owned())
    })
    .await?;
    run(&format!("sub {topic} --from start -n 1 -o json")).await?.good()?;

    signal::terminate(child.id().context("the run has ended")?)?;
    ensure!(tokio::time::timeout(WAIT, child.wait()).await??.code() == Some(1));
    ensure!(!topics().await?.contains("bench-"));
    Ok(())
}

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

    // A refusal must not wait for the end of the run.
    for (flag, expected) in [
        ("--record-bytes=0", "more than 0"),
        ("--duration=0s", "more than 0"),
        ("--partitions=0", "more than 0"),
        ("--producers=0", "more than 0"),
        ("--record-bytes=100MiB", "at most 8.00 MiB"),
        ("--record-bytes=2MiB", "lower --record-bytes"),
        ("--producers=1001", "at most 1000"),
        ("--duration=31d", "at most 30d"),
        ("--drain=31d", "at most 30d"),
        ("--batch-bytes=0", "--batch-bytes"),
    ] {
        let refused = run(&format!("bench --warmup=1h {flag}")).await?;
        ensure!(refused.code == Some(2) && refused.stderr.contains(expected), "{refused:?}");
    }

    // Nothing listens on this port, as on that of a node that is down.
    let line = "bench --rate=10 --producers=3 --warmup=0s --duration=500ms --end-to-end \
                --node-metrics=127.0.0.1:1 -o json";
    let ended = run(line).await?.good()?;
    let result = ended.json()?;
    ensure!(result["due"] == 5 && result["end_to_end_ms"]["read"] == 5, "{ended:?}");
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_fails_if_its_records_do_and_an_outage_keeps_its_result() -> Result<()> {
    let node = DevNode::start(&[]).await?;
    let (operator, servers) = (Operator::new()?, node.client_address().to_string());
    let run = async |line: &str| {
        let args: Vec<&str> = line.split(' ').collect();
        operator.run_with(&args, &[("QUIPU_SERVERS", &servers)]).await
    };
    run("topic create load --config=min-acks=quorum").await?.good()?;

    let refused = run("bench --topic=load --acks=leader --rate=10 --duration=1h").await?;
    ensure!(refused.code == Some(2) && refused.stdout.is_empty(), "{refused:?}");
    ensure!(refused.stderr.contains("the records of the run are refused"), "{refused:?}");

    let line = "bench --topic=load --rate=100 --warmup=0s --duration=5s --drain=100ms \
                --end-to-end -o json";
    let outage = async {
        run("sub load --from start -n 1 -o json").await?.good()?;
        signal::pause(node.pid())
    };
    let (ended, ()) = tokio::try_join!(run(line), outage)?;
    signal::resume(node.pid())?;

    let result = ended.json()?;
    ensure!(result["due"] == 500 && result["has_kept_up"] == false, "{ended:?}");
    ensure!(ended.code == Some(5) && ended.stderr.contains("of the records failed"), "{ended:?}");
    Ok(())
}

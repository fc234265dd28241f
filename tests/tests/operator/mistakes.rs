//! Typical mistakes on the command line. Each gets an error that says what to do.

use anyhow::{Result, ensure};
use quipu_client::{NewRecord, NewTopic};
use quipu_testkit::{Cluster, ClusterOptions};

use crate::operator::quipu::Operator;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_mistake_has_its_exit_code_and_names_its_cause_once() -> Result<()> {
    let cluster = Cluster::start_with(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
    let operator = Operator::of(&cluster)?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new("fees")).await?;
    client.publish(NewRecord::new("fees", "1")).await?;
    let _member = client.subscribe(["fees"]).group("sms").join().await?;
    let peer_port = format!("topic list --servers {}", cluster.nodes()[0].peer_address());
    for (command, code, text) in [
        ("topic create none -p 0", 2, "0 is not in 1.."),
        ("topic delete missing -y", 3, "there is no topic missing"),
        ("pub missing 1", 3, "--create"),
        ("replay fees --from 9", 1, "--from 9 is above the end 1"),
        ("group reset sms --to=-1h", 2, "--to -1h"),
        ("group reset sms --topic fees --to start -y", 6, "pass --fence"),
        ("group reset sms --topic fees --to start --dry-run", 0, "pass --fence"),
        ("node decommission 99 -y", 3, "there is no node 99"),
        ("topic list --servers 127.0.0.1:1", 5, "Connection refused"),
        ("topic list --servers 127.0.0.1:1", 5, "check --servers"),
        (&peer_port, 5, "not the client port"),
    ] {
        let ended = operator.run(&command.split(' ').collect::<Vec<_>>()).await?;
        let is_expected = ended.code == Some(code) && ended.stderr.matches(text).count() == 1;
        ensure!(is_expected, "quipu {command}: expected {code} and {text:?} once: {ended:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_closed_standard_error_does_not_change_the_exit_code() -> Result<()> {
    let home = tempfile::tempdir()?;
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let mut command = tokio::process::Command::new(quipu_testkit::quipu_binary()?);
    command.args(["local", "status"]).current_dir(home.path()).env("XDG_CONFIG_HOME", home.path());
    let status = command.stderr(writer).status().await?;
    ensure!(status.code() == Some(3), "{status}");
    Ok(())
}

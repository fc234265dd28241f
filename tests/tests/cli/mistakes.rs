//! Typical mistakes on the command line. Each gets an error that says what to do.

use std::ffi::OsStr;
use std::io::Read;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::ffi::OsStrExt;

use anyhow::{Result, ensure};
use quipu_client::{NewRecord, NewTopic};
use quipu_testkit::{Cluster, ClusterOptions};

use crate::cli::operator::Operator;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_mistake_has_its_exit_code_and_names_its_cause_once() -> Result<()> {
    let cluster = Cluster::start_with(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
    let operator = Operator::of(&cluster)?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new("fees")).await?;
    client.publish(NewRecord::new("fees", "1")).await?;
    let _member = client.subscribe(["fees"]).group("sms").join().await?;
    let peer_port = format!("topic list --servers {}", cluster.nodes()[0].peer_address());
    let other_port = format!("topic list --servers {}", foreign_port()?);
    for (command, code, text) in [
        ("topic create none -p 0", 2, "0 is not in 1.."),
        ("--version -o xml", 2, "invalid value 'xml'"),
        ("topic create a/b", 2, "QP1201"),
        ("topic create new -c retention-time=soon", 2, "QP1208"),
        ("topic create new -c retention-time=1d -c retention-time=2d", 2, "given twice"),
        ("topic list --servers ::1:9340", 2, "as [::1]:9340;"),
        ("group reset new --topic fees --to start -p 0 -p 7 -y", 3, "--partition 7"),
        ("topic trim fees -p 0 --before 0 -y", 0, "from their files in the background"),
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
        (&other_port, 5, "the Kafka port (9092)"),
    ] {
        let ended = operator.run(&command.split(' ').collect::<Vec<_>>()).await?;
        let is_expected = ended.code == Some(code) && ended.stderr.matches(text).count() == 1;
        ensure!(is_expected, "quipu {command}: expected {code} and {text:?} once: {ended:?}");
    }
    every_format_has_an_effect(&operator).await
}

/// A port that closes each connection after the first bytes of its request.
fn foreign_port() -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        while let Ok((mut connection, _)) = listener.accept() {
            // More than the greeting of HTTP/2, so that the client has sent its request.
            drop(connection.read_exact(&mut [0; 100]));
        }
    });
    Ok(address)
}

async fn every_format_has_an_effect(operator: &Operator) -> Result<()> {
    for (command, stdout) in [
        ("topic create raw -o raw", "raw"),
        ("topic create raw --if-not-exists -o raw", "raw"),
        ("topic alter raw -c max-batch-bytes=2MiB -o raw", "raw"),
        ("pub raw 1 -o raw", "raw/0@0"),
        ("partition describe raw 0 -o raw", "1"),
        ("topic trim raw -p 0 --before 1 -y -o raw", "1"),
        ("cluster health -o raw", "healthy"),
        ("cluster health", "healthy: 1 node"),
    ] {
        let ended = operator.run(&command.split(' ').collect::<Vec<_>>()).await?;
        ensure!(ended.stdout.trim_end() == stdout, "quipu {command}: expected {stdout}: {ended:?}");
    }
    Ok(())
}

#[tokio::test]
async fn only_own_environment_variables_must_be_utf_8() -> Result<()> {
    for (name, code) in [("PS1", 0), ("QUIPU_NODE__RACK", 2)] {
        let mut command = tokio::process::Command::new(quipu_testkit::quipu_binary()?);
        command.args(["config", "check", "--set", "node.id=1", "--set", "node.data-dir=x"]);
        let output = command.env_clear().env(name, OsStr::from_bytes(b"\xe9")).output().await?;
        ensure!(output.status.code() == Some(code), "{name}: {output:?}");
    }
    Ok(())
}

#[tokio::test]
async fn only_saving_a_context_needs_a_home_directory() -> Result<()> {
    let operator = Operator::new()?;
    for (command, code) in [
        ("context list", 0),
        ("context add new 127.0.0.1:1", 1),
        ("local up --nodes 1", 1),
        // No node was started.
        ("local kill 1", 1),
        ("local down --purge", 0),
    ] {
        let args: Vec<&str> = command.split(' ').collect();
        let ended = operator.run_with(&args, &[("XDG_CONFIG_HOME", ""), ("HOME", "")]).await?;
        ensure!(ended.code == Some(code), "quipu {command}: expected {code}: {ended:?}");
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

/// Otherwise any client could make the nodes send a JWT file to its own server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_issuer_can_be_set_while_logins_are_off() -> Result<()> {
    let cluster = quipu_testkit::SharedCluster::join().await?;
    let line = "issuer set thief --iss https://localhost:1 --audience a --keys-token-file /token";
    let ended = Operator::of(&cluster)?.run(&line.split(' ').collect::<Vec<_>>()).await?;
    ensure!(ended.code != Some(0) && ended.stderr.contains("auth.client is off"), "{ended:?}");
    Ok(())
}

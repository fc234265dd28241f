//! What a node leaves in its environment: notifications for systemd, and the context `dev`.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::net::UnixDatagram;
use tokio::process::{Child, Command};

const WAIT: Duration = Duration::from_secs(60);

/// `quipu dev` on free ports, with its contexts and its data below `home`.
fn dev(home: &Path) -> Result<Command> {
    let mut command = Command::new(quipu_testkit::quipu_binary()?);
    let listeners = ["peer", "metrics", "kafka", "schema-registry", "http"];
    command
        .arg("dev")
        .arg("--set=journal.file-bytes=4MiB")
        .arg(format!("--set=listeners.client={}", quipu_runtime::free_ports(1)?[0]))
        .args(listeners.map(|name| format!("--set=listeners.{name}=127.0.0.1:0")))
        .env("TMPDIR", home)
        .env("HOME", home)
        .env("XDG_CONFIG_HOME", home)
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(home.join("log"))?)
        .kill_on_drop(true);
    Ok(command)
}

fn terminate(node: &Child) -> Result<()> {
    let pid = i32::try_from(node.id().context("the node is not running")?)?;
    let pid = rustix::process::Pid::from_raw(pid).context("the pid is invalid")?;
    Ok(rustix::process::kill_process(pid, rustix::process::Signal::TERM)?)
}

/// Receives lines until one of them equals `last`.
async fn receive_until(socket: &UnixDatagram, last: &str) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    let mut bytes = [0; 4096];
    while !lines.iter().any(|line| line == last) {
        let received = tokio::time::timeout(WAIT, socket.recv(&mut bytes)).await;
        let length = received.with_context(|| format!("no {last} after {lines:?}"))??;
        let text = std::str::from_utf8(&bytes[..length])?;
        lines.extend(text.lines().map(str::to_owned));
    }
    Ok(lines)
}

#[tokio::test]
async fn a_node_notifies_systemd_of_its_readiness_status_and_shutdown() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path)?;
    let mut node = dev(dir.path())?.env("NOTIFY_SOCKET", &path).spawn()?;
    let lines = receive_until(&socket, "READY=1").await?;
    ensure!(lines.iter().any(|line| line == "STATUS=opening the data directory"), "{lines:?}");
    receive_until(&socket, "STATUS=serving").await?;
    terminate(&node)?;
    receive_until(&socket, "STOPPING=1").await?;
    let ended = tokio::time::timeout(WAIT, node.wait()).await??;
    ensure!(ended.success(), "{ended}");
    Ok(())
}

#[tokio::test]
async fn a_second_development_node_leaves_the_context_of_the_first_as_it_is() -> Result<()> {
    let home = tempfile::tempdir()?;
    let first = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let servers = first.local_addr()?;
    let before = format!("current = \"dev\"\n\n[contexts.dev]\nservers = \"{servers}\"\n");
    let path = home.path().join("quipu/contexts.toml");
    std::fs::create_dir(home.path().join("quipu"))?;
    std::fs::write(&path, &before)?;
    let mut second = dev(home.path())?.spawn()?;
    let during = quipu_testkit::until("the second node's context", WAIT, || async {
        let contexts = std::fs::read_to_string(&path)?;
        let log = std::fs::read_to_string(home.path().join("log"))?;
        ensure!(contexts != before, "the contexts are unchanged, and the node printed {log:?}");
        Ok(contexts)
    })
    .await?;
    ensure!(during.starts_with(&before) && during.contains("[contexts.dev-"), "{during}");
    terminate(&second)?;
    tokio::time::timeout(WAIT, second.wait()).await??;
    assert_eq!(std::fs::read_to_string(&path)?, before);
    Ok(())
}

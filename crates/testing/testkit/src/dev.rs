//! A `quipu dev` process on free ports.

use std::fs::File;
use std::future::ready;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::Client;
use quipu_runtime::free_ports;
use tempfile::TempDir;

use crate::cluster::SMALL_JOURNAL;
use crate::{quipu_binary, signal, until};

/// Timeout for the node to become ready.
const READY_WAIT: Duration = Duration::from_secs(60);

/// A development node with a Kafka port and a console. Dropping it kills the process and deletes its
/// data.
#[derive(Debug)]
pub struct DevNode {
    command: Command,
    child: Child,
    /// The process's home directory, which contains `data/` and `log`.
    home: TempDir,
    client: SocketAddr,
    kafka: SocketAddr,
    metrics: SocketAddr,
    http: SocketAddr,
}

impl DevNode {
    /// Starts `quipu dev` with additional `key=value` settings, and waits until it is ready.
    ///
    /// # Errors
    /// If no port is free, or the node does not become ready in time.
    pub async fn start(settings: &[&str]) -> Result<Self> {
        Self::start_with(&[], settings).await
    }

    /// Like [`Self::start`], with flags such as `--sample`.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn start_with(flags: &[&str], settings: &[&str]) -> Result<Self> {
        let home = tempfile::Builder::new().prefix("quipu-test-").tempdir()?;
        let ports = free_ports(5)?;
        let mut command = Command::new(quipu_binary()?);
        command.arg("dev").args(flags).arg("--dir").arg(home.path().join("data"));
        for (name, address) in ["client", "kafka", "metrics", "peer", "http"].iter().zip(&ports) {
            command.args(["--set", &format!("listeners.{name}={address}")]);
        }
        // A test that needs the schema registry sets a port.
        for setting in [SMALL_JOURNAL, "listeners.schema-registry="].iter().chain(settings) {
            command.args(["--set", setting]);
        }
        // The node must neither read the user's settings nor change the user's contexts.
        command.env_clear().env("HOME", home.path());
        let log = File::create(home.path().join("log"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().context("start quipu dev")?;
        let node = Self {
            command,
            child,
            home,
            client: ports[0],
            kafka: ports[1],
            metrics: ports[2],
            http: ports[4],
        };
        until("quipu dev to be ready", READY_WAIT, async || {
            let log = node.log();
            log.contains("ready in").then_some(()).with_context(|| format!("its output is {log:?}"))
        })
        .await?;
        Ok(node)
    }

    /// Stops the process with SIGTERM, and starts it again with its data. It does not wait until the
    /// node is ready.
    ///
    /// # Errors
    /// If the process does not exit with success.
    pub async fn restart(&mut self) -> Result<()> {
        signal::terminate(self.pid())?;
        let mut exited = || self.child.try_wait()?.context("it is running");
        let status = until("quipu dev to exit", READY_WAIT, || ready(exited())).await?;
        ensure!(status.success(), "quipu dev ended with {status}: {}", self.log());
        self.child = self.command.spawn().context("start quipu dev")?;
        Ok(())
    }

    /// Where Quipu's own clients connect.
    #[must_use]
    pub const fn client_address(&self) -> SocketAddr {
        self.client
    }

    /// Where Kafka clients connect.
    #[must_use]
    pub const fn kafka_address(&self) -> SocketAddr {
        self.kafka
    }

    /// The address of the metrics and health endpoints.
    #[must_use]
    pub const fn metrics_address(&self) -> SocketAddr {
        self.metrics
    }

    /// The URL of the console and the HTTP API, without a final slash.
    #[must_use]
    pub fn console_url(&self) -> String {
        format!("http://{}", self.http)
    }

    /// Connects Quipu's own client.
    ///
    /// # Errors
    /// If the node does not respond.
    pub async fn client(&self) -> Result<Client> {
        Ok(Client::builder(&format!("quipu://{}", self.client)).service("test").connect().await?)
    }

    /// The process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The output of the process so far.
    #[must_use]
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.home.path().join("log")).unwrap_or_default()
    }
}

impl Drop for DevNode {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

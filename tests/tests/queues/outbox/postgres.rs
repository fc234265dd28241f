//! A temporary server from Debian's package `postgresql`.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context, Result, ensure};
use quipu_testkit::{not_run, until};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use tokio_postgres::{Client, NoTls};

use super::WAIT;

pub(super) const PASSWORD: &str = "open-sesame";
/// PostgreSQL refuses to run as root, so root runs it with this user and group id.
const UNPRIVILEGED: u32 = 65_534;

/// The directory of the newest installed server.
fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    versions.map(|it| it.path().join("bin")).filter(|it| it.join("initdb").exists()).max()
}

/// Whether no server is installed. If so, the calling test is reported as not run.
pub(crate) fn skips_without_server() -> bool {
    let is_missing = programs().is_none();
    if is_missing {
        not_run("PostgreSQL is not installed: run `apt-get install postgresql`");
    }
    is_missing
}

pub(super) async fn connect(url: &str) -> Result<Client> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

pub(crate) struct Postgres {
    pub(crate) url: String,
    pub(super) port: u16,
    server: Option<Child>,
    dir: tempfile::TempDir,
}

impl Postgres {
    pub(crate) async fn start() -> Result<Self> {
        // Another user may be unable to enter `$TMPDIR`.
        let dir = tempfile::Builder::new().prefix("quipu-postgresql-").tempdir_in("/tmp")?;
        std::os::unix::fs::chown(&dir, geteuid().is_root().then_some(UNPRIVILEGED), None)?;
        let port = quipu_runtime::free_ports(1)?[0].port();
        let url = format!("postgres://shop:{PASSWORD}@127.0.0.1:{port}/postgres");
        let mut postgres = Self { url, port, server: None, dir };
        postgres.shell(&format!(
            "echo {PASSWORD} > password
            initdb --no-sync -E UTF8 -U shop --auth=scram-sha-256 --pwfile=password data"
        ))?;
        postgres.restart("").await?;
        Ok(postgres)
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Runs a script as the server's user, in its directory.
    pub(super) fn shell(&self, script: &str) -> Result<()> {
        let output = self.command(script)?.output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    }

    pub(super) fn command(&self, script: &str) -> Result<Command> {
        let programs = programs().context("run `apt-get install postgresql`")?;
        let mut command = Command::new("/bin/sh");
        command.args(["-ec", script]).current_dir(&self.dir).env_clear();
        command.env("PATH", format!("{}:/usr/bin:/bin", programs.display()));
        if geteuid().is_root() {
            command.uid(UNPRIVILEGED).gid(UNPRIVILEGED);
        }
        Ok(command)
    }

    /// Crashes the server if it runs, and starts it with more options.
    pub(super) async fn restart(&mut self, options: &str) -> Result<()> {
        self.crash();
        let port = self.port;
        let script =
            format!("exec postgres -D data -F -k '' -h 127.0.0.1 -p {port} {options} >log 2>&1");
        self.server = Some(self.command(&script)?.spawn()?);
        let started = until("PostgreSQL", WAIT, || self.session()).await.map(drop);
        started.with_context(|| fs::read_to_string(self.dir().join("log")).unwrap_or_default())
    }

    fn crash(&mut self) {
        if let Some(mut server) = self.server.take() {
            // Unlike SIGKILL, this also stops the server's children and frees its shared memory.
            let _ = kill_process(Pid::from_child(&server), Signal::QUIT);
            let _ = server.wait();
        }
    }

    pub(crate) async fn session(&self) -> Result<Client> {
        connect(&self.url).await
    }

    pub(crate) async fn execute(&self, sql: &str) -> Result<()> {
        Ok(self.session().await?.batch_execute(sql).await?)
    }

    /// Waits until a query returns the value `expected`.
    pub(crate) async fn shows(&self, query: &str, expected: &str) -> Result<()> {
        let (session, sql) = (self.session().await?, format!("SELECT ({query})::text"));
        until(query, WAIT, async || {
            let found: Option<String> = session.query_one(&sql, &[]).await?.get(0);
            ensure!(found.as_deref() == Some(expected), "{found:?}");
            Ok(())
        })
        .await
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.crash();
    }
}

//! Verifies the tutorial and the README by running their commands in order in a shell and comparing
//! the output.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_runtime::free_ports;
use quipu_testkit::document::{self, Shown};
use tokio::process::{Child, Command};

/// Timeout for a command to exit on its own.
const WAIT: Duration = Duration::from_secs(120);

/// A simulated reader that types the commands of a document.
struct Reader {
    home: tempfile::TempDir,
    /// The HTTP port of `quipu dev`, which takes the place of the one in the documents.
    http: SocketAddr,
    /// The commands that keep running: `quipu dev` and any command that follows a topic.
    running: Vec<Child>,
}

impl Reader {
    fn new() -> Result<Self> {
        let home = tempfile::tempdir()?;
        std::fs::create_dir(home.path().join("bin"))?;
        std::os::unix::fs::symlink(
            std::path::absolute(quipu_testkit::quipu_binary()?)?,
            home.path().join("bin/quipu"),
        )?;
        Ok(Self { home, http: free_ports(1)?[0], running: Vec::new() })
    }

    fn shell(&self, line: &str) -> Result<Command> {
        let path = std::env::var("PATH").context("PATH is not set")?;
        let mut shell = Command::new("bash");
        let line = line.replace("localhost:8080", &self.http.to_string());
        shell.args(["-c", &line]).current_dir(self.home.path()).env_clear();
        shell.env("PATH", format!("{}/bin:{path}", self.home.path().display()));
        // Small journal files are created faster. A flag would change the documented commands.
        shell.env("QUIPU_JOURNAL__FILE_BYTES", "4MiB");
        shell.env("HOME", self.home.path()).kill_on_drop(true).stdin(Stdio::null());
        Ok(shell)
    }

    /// Runs the commands of a section of a document, or of all of it.
    async fn follow_page(&mut self, path: &str, section: Option<&str>, least: usize) -> Result<()> {
        let commands = commands(path, section)?;
        ensure!(commands.len() >= least, "only {} commands in {path}", commands.len());
        for shown in &commands {
            self.follow(shown).await.with_context(|| format!("{path}: {}", shown.command))?;
        }
        Ok(())
    }

    /// Runs a command and compares its output. A command that inspects the cluster right after a
    /// node has died or returned is retried, because elections and connections take time. So is
    /// the description of a topic, because uploads do too.
    async fn follow(&mut self, shown: &Shown) -> Result<()> {
        let command = shown.command.split('#').next().unwrap_or_default().trim();
        if command.starts_with("quipu dev") {
            return self.start_node(command).await;
        }
        let reader = &*self;
        if command == "quipu cluster health" || command.starts_with("quipu topic describe") {
            let look = async || reader.compare(shown).await;
            return quipu_testkit::until("the cluster to be as shown", WAIT, look).await;
        }
        reader.compare(shown).await
    }

    async fn compare(&self, shown: &Shown) -> Result<()> {
        let output = tokio::time::timeout(WAIT, self.shell(&shown.command)?.output()).await;
        let output = output.with_context(|| format!("{} did not exit", shown.command))??;
        let words = format!(
            "{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        let lines: Vec<String> = words.lines().map(str::to_owned).collect();
        // A command must fail exactly if the document shows an error for it.
        let is_refused = shown.output.iter().any(|line| line.starts_with("error:"));
        ensure!(output.status.success() != is_refused, "{}: {words}", shown.command);
        ensure!(
            shown.output.is_empty() || document::are_as_shown(&shown.output, &lines),
            "{}: shown:\n{}\nprinted:\n{words}",
            shown.command,
            shown.output.join("\n")
        );
        Ok(())
    }

    /// Starts `quipu dev` in the background, as if in another terminal. It uses free ports, because
    /// other tests use the default ones.
    async fn start_node(&mut self, command: &str) -> Result<()> {
        let ports = free_ports(3)?;
        let mut node = self.shell(&format!("exec {command} 2>node.log"))?;
        for (name, place) in ["CLIENT", "PEER", "METRICS"].iter().zip(ports) {
            node.env(format!("QUIPU_LISTENERS__{name}"), place.to_string());
        }
        node.env("QUIPU_LISTENERS__HTTP", self.http.to_string());
        self.running.push(node.stdout(Stdio::null()).spawn()?);
        let log = self.home.path().join("node.log");
        // The node writes its connection context only after it reports that it is ready.
        let contexts = self.home.path().join(".config/quipu/contexts.toml");
        quipu_testkit::until("the node", WAIT, async || {
            let said = std::fs::read_to_string(&log)?;
            ensure!(said.contains("ready in") && contexts.exists(), "the node printed {said:?}");
            Ok(())
        })
        .await
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        // The nodes of a local cluster outlive the shell that started them.
        if let Ok(binary) = quipu_testkit::quipu_binary() {
            let mut down = std::process::Command::new(binary);
            down.args(["local", "down", "--purge"]).current_dir(self.home.path());
            let _ = down.env("HOME", self.home.path()).output();
        }
    }
}

fn root() -> PathBuf {
    quipu_testkit::package_dir().join("..")
}

/// The commands of a section of a document, or of all of it.
fn commands(path: &str, section: Option<&str>) -> Result<Vec<Shown>> {
    let text = std::fs::read_to_string(root().join(path))?;
    let part = match section {
        Some(title) => {
            let rest = text.split(title).nth(1).context("the document has no such section")?;
            rest.split("\n## ").next().unwrap_or_default()
        }
        // The tests in `examples/rust` run the tutorial's second part, which needs its program.
        None => text.split("\n## A typed service").next().unwrap_or_default(),
    };
    let blocks = document::blocks(part).into_iter().filter(|it| it.language == "console");
    Ok(blocks.flat_map(|it| it.commands()).collect())
}

async fn follow(path: &str, section: Option<&str>, least: usize) -> Result<()> {
    Reader::new()?.follow_page(path, section, least).await
}

#[tokio::test]
async fn the_tutorial_does_what_it_says() -> Result<()> {
    follow("docs/tutorial.md", None, 15).await
}

#[tokio::test]
async fn the_page_on_queues_and_delays_does_what_it_says() -> Result<()> {
    follow("docs/how-to/queues.md", Some("## Try it\n"), 8).await?;
    follow("docs/how-to/queues.md", Some("## Delay events\n"), 8).await
}

#[tokio::test]
#[ignore = "long: waits until a segment is sealed by its age"]
async fn the_page_on_the_archive_does_what_it_says() -> Result<()> {
    follow("docs/how-to/archive.md", Some("## Try it\n"), 7).await
}

#[tokio::test]
async fn the_readme_does_what_it_says() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let mut reader = Reader::new()?;
    for (section, least) in [("## Try it\n", 9), ("## From curl\n", 2)] {
        reader.follow_page("README.md", Some(section), least).await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_readme_and_the_guide_to_access_work_with_tls_and_logins() -> Result<()> {
    let mut readme = commands("README.md", Some("## Try it\n"))?;
    for shown in &mut readme {
        for start in ["quipu dev", "quipu local up"] {
            shown.command = shown.command.replace(start, &format!("{start} --secure"));
        }
    }
    let access = commands("docs/how-to/secure.md", Some("## Give a service access\n"))?;
    // The later commands have placeholders.
    let access = access.iter().take_while(|shown| !shown.command.starts_with("quipu access"));
    let stop = readme.pop().context("the README has no commands")?;
    let mut reader = Reader::new()?;
    for shown in readme.iter().chain(access).chain([&stop]) {
        reader.follow(shown).await.with_context(|| shown.command.clone())?;
    }
    Ok(())
}

//! Runs the commands of the tutorial's second part. Its service is the example `permits`.

use std::path::absolute;

use anyhow::{Context, Result, ensure};
use quipu_testkit::{Cluster, document, package_dir, quipu_binary, until};
use tokio::process::Command;

use crate::WAIT;
use crate::program::Program;

#[tokio::test]
async fn the_typed_service_of_the_tutorial_does_what_it_says() -> Result<()> {
    let text = std::fs::read_to_string(package_dir().join("../../docs/tutorial.md"))?;
    let (_, part) = text.split_once("\n## A typed service").context("the section is missing")?;
    // The tests of the Python package run the next part.
    let (part, _) = part.split_once("\n## ").context("the next section is missing")?;
    let blocks = document::blocks(part).into_iter().filter(|block| block.language == "console");
    let (cluster, home) = (Cluster::start().await?, tempfile::tempdir()?);
    let (mut service, mut compared) = (None, 0);
    for shown in blocks.flat_map(|block| block.commands()) {
        if shown.command.starts_with("cargo run") {
            service = Some(Program::start(&cluster.url(), "permits")?);
        }
        let Some(arguments) = shown.command.strip_prefix("quipu ") else { continue };
        if arguments.starts_with("dev") {
            continue;
        }
        let run = async || {
            let mut shell = Command::new("bash");
            shell.args(["-c", &format!(r#"exec "$0" {arguments} 2>&1"#)]);
            shell.arg(absolute(quipu_binary()?)?).kill_on_drop(true);
            shell.env("HOME", home.path()).env("QUIPU_SERVERS", cluster.url());
            let printed = String::from_utf8(shell.output().await?.stdout)?;
            let lines: Vec<String> = printed.lines().map(str::to_owned).collect();
            ensure!(document::are_as_shown(&shown.output, &lines), "it printed {printed:?}");
            Ok(())
        };
        // The service creates its topics and handles events in the background.
        until(&shown.command, WAIT, run).await?;
        compared += 1;
    }
    assert!(compared >= 5, "only {compared} commands");
    service.context("the tutorial does not start its service")?.terminate().await
}

//! Human-readable tables, and JSON for scripts. Data goes to stdout and messages go to stderr.

use std::io::Write;
use std::os::fd::AsFd;

use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

use crate::args::{Format, Global};

/// Prints a line of data.
///
/// # Errors
/// If standard output has been closed.
pub(crate) fn line(text: &str) -> anyhow::Result<()> {
    written(writeln!(std::io::stdout().lock(), "{text}"))
}

/// Prints items as JSON, as their first column, or as a table.
pub(crate) fn list<T: Serialize>(
    global: &Global,
    items: &[T],
    header: &[&str],
    row: impl Fn(&T) -> Vec<String>,
) -> anyhow::Result<()> {
    match global.output {
        Format::Json => json(&items),
        Format::Raw => items.iter().try_for_each(|item| line(&row(item)[0])),
        Format::Table => table(header, items.iter().map(row)),
    }
}

/// The reader of standard output closed it, as `head` does once it has read enough.
#[derive(Debug, thiserror::Error)]
#[error("standard output was closed")]
pub(crate) struct ReaderGone;

/// Returns once the reader of standard output has closed it, even if nothing is being written.
/// Without this check, a command would keep waiting for an event that it can no longer print. Never
/// returns if the closing cannot be detected, for example when standard output is a file.
pub(crate) async fn reader_gone() {
    let stdout = std::io::stdout().as_fd().try_clone_to_owned();
    // The checked variant, `from_owned_fd`, would make the descriptor non-blocking, which would
    // also affect all printing.
    match stdout.and_then(Sender::from_owned_fd_unchecked) {
        // `ready` returns once the pipe is closed, or fails if it cannot be polled. Either way
        // there is nothing more to wait for.
        Ok(pipe) => drop(pipe.ready(Interest::ERROR).await),
        Err(_) => std::future::pending().await,
    }
}

/// Converts the result of a write to standard output.
///
/// # Errors
/// [`ReaderGone`] if standard output has been closed.
pub(crate) fn written(outcome: std::io::Result<()>) -> anyhow::Result<()> {
    outcome.map_err(|error| {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            ReaderGone.into()
        } else {
            anyhow::Error::new(error).context("write to standard output")
        }
    })
}

/// Prints a document as JSON.
///
/// # Errors
/// If standard output has been closed.
pub(crate) fn json(document: &impl Serialize) -> anyhow::Result<()> {
    line(&serde_json::to_string_pretty(document)?)
}

/// Prints a table without borders, headers in upper case.
///
/// # Errors
/// If standard output has been closed.
pub(crate) fn table(
    header: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> anyhow::Result<()> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().map(|name| name.to_uppercase()));
    table.add_rows(rows);
    for row in table.to_string().lines() {
        line(row.trim_end())?;
    }
    Ok(())
}

/// Prints a human-readable message to stderr. A failed write is ignored: it cannot be reported, and
/// must not interrupt the command or change its exit code.
pub(crate) fn note(text: &str) {
    let _ = writeln!(std::io::stderr().lock(), "{text}");
}

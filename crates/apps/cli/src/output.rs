//! Human-readable tables, and JSON for scripts. Data goes to stdout and messages go to stderr.
//! Every function here escapes control characters, because clients choose many of the printed texts.

use std::io::Write;
use std::os::fd::AsFd;

use comfy_table::{ContentArrangement, Table, presets};
pub use quipu_insight::text::counted;
use serde::Serialize;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

use crate::args::{Format, Global};
use crate::escape::{escaped, escaped_lines};

/// A value, or a dash.
pub(crate) fn optional(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// The state of a stream or an instance, with a mark if its next event is late.
pub(crate) fn marked_overdue(state: impl ToString, is_overdue: bool) -> String {
    state.to_string() + if is_overdue { " (overdue)" } else { "" }
}

/// Prints one line of data. Line breaks in the text are escaped.
///
/// # Errors
/// If standard output has been closed.
pub fn line(text: &str) -> anyhow::Result<()> {
    check_write(writeln!(std::io::stdout().lock(), "{}", escaped(text)))
}

/// Prints a text of several lines, such as a document.
///
/// # Errors
/// If standard output has been closed.
pub fn lines(text: &str) -> anyhow::Result<()> {
    check_write(writeln!(std::io::stdout().lock(), "{}", escaped_lines(text)))
}

/// Prints rows as a table, or their first column with `-o raw`.
pub fn rows(
    global: &Global,
    header: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> anyhow::Result<()> {
    if global.output == Format::Raw {
        return rows.into_iter().try_for_each(|row| line(&row[0]));
    }
    table(header, rows)
}

/// Prints items as JSON, as their first column, or as a table.
pub fn list<T: Serialize>(
    global: &Global,
    items: &[T],
    header: &[&str],
    row: impl Fn(&T) -> Vec<String>,
) -> anyhow::Result<()> {
    if global.output == Format::Json {
        return json(&items);
    }
    rows(global, header, items.iter().map(row))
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
pub fn check_write(outcome: std::io::Result<()>) -> anyhow::Result<()> {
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
pub fn json(document: &impl Serialize) -> anyhow::Result<()> {
    lines(&serde_json::to_string_pretty(document)?)
}

/// Prints a table without borders, headers in upper case.
///
/// # Errors
/// If standard output has been closed.
pub fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> anyhow::Result<()> {
    table_of_lines(header, rows.into_iter().map(escaped_cells))
}

fn escaped_cells(row: Vec<String>) -> Vec<String> {
    row.iter().map(|cell| escaped(cell).into_owned()).collect()
}

/// Like [`table`], for cells of several lines. The caller escapes each line.
pub(crate) fn table_of_lines(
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
/// must not interrupt the command or change its exit code. The message may have several lines.
pub fn note(text: &str) {
    let _ = writeln!(std::io::stderr().lock(), "{}", escaped_lines(text));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_escape_every_cell() {
        let row = vec!["sms\nforged".to_owned(), "\u{1b}]0;title\u{7}".to_owned()];
        assert_eq!(escaped_cells(row), [r"sms\nforged", r"\u001b]0;title\u0007"]);
    }
}

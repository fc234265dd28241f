//! The selected records of a topic as a file of JSON lines, oldest first.
//!
//! A part is read only when the browser accepts it. A failure aborts the response, so that the
//! browser does not keep the file as a complete one.

use std::io;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use quipu_client::Error;
use quipu_gateway::{Problem, Result, Session};
use quipu_insight::document::Document;
use quipu_insight::extent::Extent;
use quipu_insight::filter::Filter;
use quipu_insight::scan;

use crate::selection;
use crate::viewer::{Reply, Viewer};

const PART_RECORDS_MAX: usize = 10_000;

struct Download {
    session: Arc<Session>,
    filter: Filter,
    rest: Extent,
}

pub(crate) async fn records(viewer: &Viewer) -> Result<Reply> {
    let filter = selection::filter(viewer)?;
    let rest = selection::extent(viewer).await?;
    let has_gaps = Box::pin(super::gaps::notice(viewer)).await?.is_some();
    let ending = if has_gaps { "partial.jsonl" } else { "jsonl" };
    let name = format!("{}.{ending}", rest.topic);

    // A failure of the first part, such as a missing permission, can still be shown as a page.
    let download = Download { session: Arc::clone(&viewer.session), filter, rest };
    let (first, download) = Box::pin(download.read_part()).await?;
    let others = stream::try_unfold(download, Download::next_part);
    let parts = stream::iter([Ok(first)]).chain(others).map(writes).flat_map(stream::iter);
    Ok(Reply::Download(name, Body::from_stream(parts.then(after_flush))))
}

impl Download {
    /// Each part is a job of its own, so a slow browser occupies no thread.
    async fn next_part(self) -> Result<Option<(Bytes, Self)>> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let session = Arc::clone(&self.session);
        let reading = session.run(move || Box::pin(self.read_part()));
        reading.await.map(Some)
    }

    async fn read_part(mut self) -> Result<(Bytes, Self)> {
        let Self { session, filter, rest } = &mut self;
        let reading =
            scan::oldest(rest, &session.decoder, filter, PART_RECORDS_MAX, |it, schemas| {
                let document = Document::decoded(it.record, schemas);
                serde_json::to_string(&document).expect("a document is JSON") + "\n"
            });
        let step = Box::pin(reading).await?;

        if let Some((_, batch)) = rest.undecodable.pop_first() {
            return Err(Error::Undecodable(batch).into());
        }
        if step.has_undecoded {
            let why = "some values cannot be decoded, so the file could lack matches: \
                       narrow the time range, or filter by key, type or header";
            return Err(Problem::invalid("q", why));
        }
        let part = session.reserve(step.rows.concat().as_bytes())?;
        Ok((part, self))
    }
}

/// A failure also adds a line that is not JSON, because a proxy may hide the abort.
fn writes(part: Result<Bytes>) -> Vec<io::Result<Bytes>> {
    match part {
        Ok(bytes) => vec![Ok(bytes)],
        Err(problem) => {
            tracing::warn!(code = %problem.code, "a download of records was aborted");
            let line = format!("INCOMPLETE: {}\n", problem.detail);
            vec![Ok(line.into()), Err(io::Error::other(problem.detail))]
        }
    }
}

/// Lets the connection send what it has buffered, which an abort would discard.
async fn after_flush(write: io::Result<Bytes>) -> io::Result<Bytes> {
    tokio::task::yield_now().await;
    write
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_marks_the_file_and_aborts_the_response() {
        let written = writes(Err(Problem::invalid("q", "why")));
        assert!(matches!(&written[..], [Ok(line), Err(_)] if line.starts_with(b"INCOMPLETE")));
    }
}

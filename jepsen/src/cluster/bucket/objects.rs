//! The requests of S3 that a node sends, on objects in memory. Credentials are not checked.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;

use axum::http::StatusCode;
use axum::http::header::{CONTENT_RANGE, ETAG, RANGE};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use tokio::time::Instant;

/// A listing must have a time for each object, but nodes do not use it.
const MODIFIED: &str = "<LastModified>2020-01-01T00:00:00Z</LastModified>";

#[derive(Debug)]
pub(super) struct Objects {
    by_key: BTreeMap<String, Bytes>,
    log: File,
    started: Instant,
}

impl Objects {
    pub(super) fn new(log: File) -> Self {
        Self { by_key: BTreeMap::new(), log, started: Instant::now() }
    }

    pub(super) fn handle(&mut self, request: &Parts, body: Bytes) -> Response {
        let path = request.uri.path().trim_start_matches('/');
        let key = path.split_once('/').map_or("", |(_bucket, key)| key);

        match request.method.as_str() {
            "GET" if key.is_empty() => self.list(request).into_response(),
            // For HEAD, axum sends the length of the body without the body.
            "GET" | "HEAD" => self.get(key, request),
            "PUT" => {
                self.log("PUT", key);
                self.by_key.insert(key.to_owned(), body);
                [(ETAG, "\"0\"")].into_response()
            }
            "DELETE" => {
                self.log("DELETE", key);
                self.by_key.remove(key);
                StatusCode::NO_CONTENT.into_response()
            }
            _ => StatusCode::NOT_IMPLEMENTED.into_response(),
        }
    }

    fn get(&self, key: &str, request: &Parts) -> Response {
        let Some(content) = self.by_key.get(key) else {
            return StatusCode::NOT_FOUND.into_response();
        };
        let Some((first, last)) = range(request) else { return content.clone().into_response() };

        let size = content.len();
        if first >= size {
            return StatusCode::RANGE_NOT_SATISFIABLE.into_response();
        }

        let last = last.min(size - 1);
        let headers = [(CONTENT_RANGE, format!("bytes {first}-{last}/{size}"))];
        (StatusCode::PARTIAL_CONTENT, headers, content.slice(first..=last)).into_response()
    }

    /// A whole listing, in one page.
    fn list(&self, request: &Parts) -> String {
        let prefix = parameter(request, "prefix").unwrap_or_default().replace("%2F", "/");
        let has_delimiter = parameter(request, "delimiter").is_some();

        let mut elements = BTreeSet::new();
        for (key, content) in &self.by_key {
            let Some(rest) = key.strip_prefix(prefix.as_str()) else { continue };
            let size = content.len();
            elements.insert(match rest.split_once('/') {
                Some((folder, _)) if has_delimiter => {
                    format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
                }
                _ => format!("<Contents><Key>{key}</Key><Size>{size}</Size>{MODIFIED}</Contents>"),
            });
        }
        format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(elements))
    }

    fn log(&mut self, method: &str, key: &str) {
        let seconds = self.started.elapsed().as_secs_f64();
        // The verdict does not depend on this file.
        let _ = writeln!(self.log, "{seconds:.3} s {method} {key}");
    }
}

fn parameter<'a>(request: &'a Parts, name: &str) -> Option<&'a str> {
    let mut pairs = request.uri.query()?.split('&');
    pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// The first and the last requested byte.
fn range(request: &Parts) -> Option<(usize, usize)> {
    let text = request.headers.get(RANGE)?.to_str().ok()?;
    let (first, last) = text.strip_prefix("bytes=")?.split_once('-')?;
    Some((first.parse().ok()?, last.parse().ok()?))
}

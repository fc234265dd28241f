//! All metrics of this crate.

use std::time::Duration;

use metrics::{Unit, counter, describe_counter, describe_histogram, histogram};

use crate::error::BucketError;

const REQUESTS: &str = "quipu_archive_requests_total";
const REQUEST_SECONDS: &str = "quipu_archive_request_seconds";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    describe_counter!(
        REQUESTS,
        Unit::Count,
        "Requests to the archive's bucket, by `kind` (put, get, head, list, delete) and `result` \
         (ok, or the cause of the failure)."
    );
    describe_histogram!(
        REQUEST_SECONDS,
        Unit::Seconds,
        "Duration of the requests to the archive's bucket, by `kind`."
    );
}

pub(crate) fn record_request(kind: &'static str, took: Duration, error: Option<&BucketError>) {
    let result = error.map_or("ok", |error| error.kind.label());
    counter!(REQUESTS, "kind" => kind, "result" => result).increment(1);
    histogram!(REQUEST_SECONDS, "kind" => kind).record(took.as_secs_f64());
}

//! All metrics of this crate.

use std::time::Duration;

use metrics::{
    Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};

use crate::error::BucketError;

const CACHE_BYTES: &str = "quipu_archive_cache_bytes";
const CACHE_MISSES: &str = "quipu_archive_cache_misses_total";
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
    describe_gauge!(CACHE_BYTES, Unit::Bytes, "Archived data in the node's memory cache.");
    describe_counter!(
        CACHE_MISSES,
        Unit::Count,
        "Reads of archived data that had to start a load."
    );

    counter!(CACHE_MISSES).increment(0);
    set_cache_bytes(0);
}

pub(crate) fn count_miss() {
    counter!(CACHE_MISSES).increment(1);
}

pub(crate) fn set_cache_bytes(bytes: u64) {
    gauge!(CACHE_BYTES).set(bytes as f64);
}

pub(crate) fn record_request(kind: &'static str, took: Duration, error: Option<&BucketError>) {
    let result = error.map_or("ok", |error| error.kind.label());
    counter!(REQUESTS, "kind" => kind, "result" => result).increment(1);
    histogram!(REQUEST_SECONDS, "kind" => kind).record(took.as_secs_f64());
}

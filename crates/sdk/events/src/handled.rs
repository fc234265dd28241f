//! What the events and requests that a handler sends need to know about the event that it handles.

use std::cell::RefCell;
use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;

struct Handled {
    tenant: Option<Bytes>,
    /// Identifies the handled event and its reader. Few handlers need it, so it is computed late.
    cause: Box<dyn Fn() -> String + Send>,
    /// How many ids this attempt has derived for each target.
    counts: RefCell<BTreeMap<String, u64>>,
}

tokio::task_local! {
    /// It is set only while a handler runs.
    static HANDLED: Handled;
}

/// Runs the handler of an event with this tenant. `cause` returns the same text in every attempt.
pub fn scope<F: Future>(
    tenant: Option<String>,
    cause: impl Fn() -> String + Send + 'static,
    handler: F,
) -> impl Future<Output = F::Output> {
    let tenant = tenant.map(Bytes::from);
    HANDLED.scope(Handled { tenant, cause: Box::new(cause), counts: RefCell::default() }, handler)
}

/// Whether the caller is a handler.
pub(crate) fn is_in_handler() -> bool {
    HANDLED.try_with(|_| ()).is_ok()
}

/// The tenant of the event that the caller handles.
pub fn tenant() -> Option<Bytes> {
    HANDLED.try_with(|it| it.tenant.clone()).ok().flatten()
}

/// In a handler, the id of its next request to `target`. Every attempt gets the same ids in turn.
pub fn next_id(target: &str) -> Option<String> {
    let derive = |handled: &Handled| {
        let cause = (handled.cause)();
        let mut counts = handled.counts.borrow_mut();
        let count = counts.entry(target.to_owned()).or_default();
        *count += 1;
        hashed_id(&format!("{cause} {count} {target}"))
    };
    HANDLED.try_with(derive).ok()
}

/// A version 8 UUID from the SHA-256 hash of `text`.
pub fn hashed_id(text: &str) -> String {
    let hash = digest(&SHA256, text.as_bytes());
    let bytes = *hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
    uuid::Builder::from_custom_bytes(bytes).into_uuid().to_string()
}

//! What the events that a handler publishes need to know about the event that it handles.

use bytes::Bytes;

tokio::task_local! {
    /// The tenant of the handled event. It is set only while a handler runs.
    static TENANT: Option<Bytes>;
}

/// Runs the handler of an event with this tenant.
pub fn scope<F: Future>(tenant: Option<String>, handler: F) -> impl Future<Output = F::Output> {
    TENANT.scope(tenant.map(Bytes::from), handler)
}

/// Whether the caller is a handler.
pub(crate) fn is_in_handler() -> bool {
    TENANT.try_with(|_| ()).is_ok()
}

/// The tenant of the event that the caller handles.
pub fn tenant() -> Option<Bytes> {
    TENANT.try_with(Clone::clone).ok().flatten()
}

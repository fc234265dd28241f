//! Node-to-node calls for higher-level crates. A call has a kind, a byte payload and a response.

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use quipu_types::NodeId;

/// The call kind that [`crate::Consensus::call_address`] sends. It is the only request between
/// nodes that carries no hello, because its sender may have no node id yet.
pub const CALL_BY_ADDRESS: u32 = 0x0006;

/// Handles one kind of call.
pub trait CallHandler: Send + Sync + 'static {
    /// Handles a call from the node `from`. An error message is returned to the caller.
    ///
    /// If the caller disconnects, the future is dropped, which stops the work at its next await.
    fn call(&self, from: NodeId, payload: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;
}

impl<F, A> CallHandler for F
where
    F: Fn(NodeId, Bytes) -> A + Send + Sync + 'static,
    A: Future<Output = Result<Bytes, String>> + Send + 'static,
{
    fn call(&self, from: NodeId, payload: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(self(from, payload))
    }
}

/// Handlers by kind.
#[derive(Default)]
pub(crate) struct Handlers(RwLock<HashMap<u32, Arc<dyn CallHandler>>>);

impl Handlers {
    /// Sets the handler for a kind, replacing any previous one.
    pub(crate) fn set(&self, kind: u32, handler: Arc<dyn CallHandler>) {
        self.0.write().insert(kind, handler);
    }

    /// The handler of a kind.
    pub(crate) fn get(&self, kind: u32) -> Option<Arc<dyn CallHandler>> {
        self.0.read().get(&kind).cloned()
    }
}

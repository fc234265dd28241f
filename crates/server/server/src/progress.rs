//! The progress of startup, for the health routes.

use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use quipu_broker::Broker;

use crate::service_manager;

/// The startup phase and the broker, shared between startup and the HTTP routes.
#[derive(Clone)]
pub(crate) struct StartProgress {
    phase: Arc<ArcSwap<String>>,
    broker: Arc<ArcSwapOption<Broker>>,
}

impl StartProgress {
    /// The state before startup has begun.
    pub(crate) fn new() -> Self {
        Self {
            phase: Arc::new(ArcSwap::from_pointee("starting".to_owned())),
            broker: Arc::default(),
        }
    }

    /// Reports the current startup phase.
    pub(crate) fn enter(&self, phase: &str) {
        tracing::info!(phase, "starting");
        service_manager::notify_status(phase);
        self.phase.store(Arc::new(phase.to_owned()));
    }

    /// Records that the broker is serving.
    pub(crate) fn finish(&self, broker: Broker) {
        self.broker.store(Some(Arc::new(broker)));
        service_manager::notify_status("serving");
    }

    /// Records that the broker no longer serves, although the process keeps running.
    pub(crate) fn enter_idle(&self, why: &str) {
        tracing::warn!("{why}");
        service_manager::notify_status(why);
        self.phase.store(Arc::new(why.to_owned()));
        self.broker.store(None);
    }

    /// The current startup phase.
    pub(crate) fn phase(&self) -> String {
        self.phase.load().as_ref().clone()
    }

    /// The broker, once it is serving.
    pub(crate) fn broker(&self) -> Option<Arc<Broker>> {
        self.broker.load_full()
    }
}

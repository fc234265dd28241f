//! Whether the addresses that this node advertises to clients work.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use quipu_types::health::{CLIENT_LISTENER, Problem};

/// Tracks the advertised addresses that are not yet known to work. An address is confirmed when the
/// node connects to it or a client uses it. If only outside clients can reach an address, it is
/// therefore reported as a problem until their first request.
#[derive(Debug, Default)]
pub struct Advertised {
    /// The addresses that are not confirmed yet, by the name of their listener.
    unconfirmed: RwLock<BTreeMap<String, Unconfirmed>>,
    /// The targets of `http.node-addresses` to which the node cannot connect, with the reason.
    mapped: RwLock<BTreeMap<String, String>>,
}

#[derive(Debug)]
struct Unconfirmed {
    address: String,
    failure: Option<String>,
}

impl Advertised {
    /// The name of the listener for Quipu's own clients.
    pub const CLIENT: &str = CLIENT_LISTENER;

    /// Starts waiting for evidence that the address of a listener works.
    pub fn watch(&self, listener: &str, address: &str) {
        let unconfirmed = Unconfirmed { address: address.to_owned(), failure: None };
        self.unconfirmed.write().insert(listener.to_owned(), unconfirmed);
    }

    /// Records that a listener was reached, if `is_used` holds for its advertised address.
    pub fn confirm(&self, listener: &str, is_used: impl FnOnce(&str) -> bool) {
        let is_first_use =
            self.unconfirmed.read().get(listener).is_some_and(|it| is_used(&it.address));
        if is_first_use {
            self.unconfirmed.write().remove(listener);
        }
    }

    /// Records why the node cannot connect. Returns whether the address is still unconfirmed.
    pub fn record_failure(&self, listener: &str, why: String) -> bool {
        let mut unconfirmed = self.unconfirmed.write();
        let Some(watched) = unconfirmed.get_mut(listener) else { return false };
        watched.failure = Some(why);
        true
    }

    /// Records why the node cannot connect to a target of `http.node-addresses`, or clears that.
    pub fn set_mapped_failure(&self, address: &str, failure: Option<String>) {
        let mut mapped = self.mapped.write();
        mapped.remove(address);
        if let Some(why) = failure {
            mapped.insert(address.to_owned(), why);
        }
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (listener, Unconfirmed { address, failure }) in self.unconfirmed.read().iter() {
            if let Some(reason) = failure {
                problems.push(Problem::AdvertisedUnreachable {
                    listener: listener.clone(),
                    address: address.clone(),
                    reason: reason.clone(),
                });
            }
        }

        for (address, reason) in self.mapped.read().iter() {
            problems.push(Problem::MappedUnreachable {
                address: address.clone(),
                reason: reason.clone(),
            });
        }
        problems
    }
}

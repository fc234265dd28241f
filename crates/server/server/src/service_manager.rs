//! Notifications to the service manager, if one is waiting for them (sd_notify(3)).
//!
//! The node reports that it is up without waiting for other nodes. Otherwise, if the units of a
//! cluster are started one after another, the first node would wait forever for the second.
//! `/health/ready` reports whether clients are served.

use sd_notify::NotifyState;

/// Reports that the data is open and that the node responds to peers and probes.
pub(crate) fn notify_ready() {
    send_notification(&[NotifyState::Ready]);
}

/// Reports the current phase, which `systemctl status` shows.
pub(crate) fn notify_status(text: &str) {
    send_notification(&[NotifyState::Status(text)]);
}

/// Reports that the process is shutting down.
pub(crate) fn notify_stopping() {
    send_notification(&[NotifyState::Stopping]);
}

fn send_notification(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}

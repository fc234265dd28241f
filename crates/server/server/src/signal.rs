//! The signals that stop the node, and those that it ignores.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::config::Config;

/// SIGTERM and SIGINT stop the node. SIGHUP, SIGUSR1 and SIGUSR2 are only logged: by default they
/// terminate a process, but logrotate and a closing terminal send them without that intent.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    user1: Signal,
    user2: Signal,
    stops_on_hangup: bool,
}

impl Signals {
    /// Installs the signal handlers.
    pub(crate) fn new(config: &Config) -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            user1: signal(SignalKind::user_defined1())?,
            user2: signal(SignalKind::user_defined2())?,
            stops_on_hangup: config.node.stops_on_hangup,
        })
    }

    /// Waits for the next signal that stops the node, and returns its name. Cancel-safe.
    pub(crate) async fn wait(&mut self) -> &'static str {
        loop {
            let ignored = tokio::select! {
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.hangup.recv() => {
                    if self.stops_on_hangup {
                        return "SIGHUP";
                    }
                    "SIGHUP"
                }
                _ = self.user1.recv() => "SIGUSR1",
                _ = self.user2.recv() => "SIGUSR2",
            };
            tracing::info!(signal = ignored, "signal ignored; changed settings need a restart");
        }
    }
}

//! The timeouts of the workloads. Most runs use short ones, so that a fault of a few seconds expires
//! sessions, locks and transactions. On a slow cluster, no operation would finish within them.

use std::time::Duration;

/// The environment variable that makes a process of `chaos-service` patient.
const VARIABLE: &str = "QUIPU_CHAOS_PATIENT";

/// The session timeout of the members of the group. The usual one is the minimum allowed.
pub(crate) const SESSION_TIMEOUT: Seconds = Seconds { usual: 6, patient: 30 };

/// Which timeouts the workloads use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Patience {
    /// Timeouts that most faults exceed.
    #[default]
    Usual,
    /// Timeouts for a cluster in which a commit takes up to 9 s.
    Patient,
}

impl Patience {
    /// The value that the suite has passed to this process.
    #[must_use]
    pub fn inherited() -> Self {
        if std::env::var_os(VARIABLE).is_some() { Self::Patient } else { Self::Usual }
    }

    /// The environment variable that passes this value to a process, if one is needed.
    pub(crate) fn variable(self) -> Option<(&'static str, &'static str)> {
        (self == Self::Patient).then_some((VARIABLE, "1"))
    }
}

/// A duration that depends on the [`Patience`] of the run.
#[derive(Clone, Copy, Debug)]
pub struct Seconds {
    /// The value in most runs.
    pub usual: u64,
    /// The value on a slow cluster.
    pub patient: u64,
}

impl Seconds {
    /// The value for a run.
    #[must_use]
    pub const fn with(self, patience: Patience) -> Duration {
        Duration::from_secs(match patience {
            Patience::Usual => self.usual,
            Patience::Patient => self.patient,
        })
    }
}

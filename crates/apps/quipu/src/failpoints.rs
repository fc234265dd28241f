//! Arms failpoints before a command runs, if the build has them.

use quipu_cli::exit::Failure;
use quipu_failpoint::{ArmError, VARIABLE};

/// Whether failpoints can be armed. The feature of `quipu-failpoint` must not decide this, because
/// cargo also enables it when it builds the simulator together with this crate.
pub(crate) const ARE_ENABLED: bool = cfg!(feature = "failpoints");

/// Arms the failpoints that the environment variable lists. A build without failpoints returns an
/// error if the variable is set, so that a test cannot pass without injecting a fault. Every command
/// needs this check, because `quipu-failpoint` reads the variable itself at the first failpoint.
pub(crate) fn arm() -> anyhow::Result<()> {
    let Some(spec) = std::env::var_os(VARIABLE) else { return Ok(()) };
    let armed = if ARE_ENABLED {
        quipu_failpoint::arm(&spec.to_string_lossy(), quipu_failpoint_names::is_known)
    } else {
        Err(ArmError::NotBuiltIn)
    };
    armed.map_err(|error| Failure::usage(error.to_string()))
}

//! The functions that the code calls at failpoints.

use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

use fail::fail_point;

/// Set permanently when the first failpoint is armed. Until then, a failpoint costs only two atomic
/// loads.
static IS_ARMED: AtomicBool = AtomicBool::new(false);

/// Makes failpoints check their actions from now on.
pub(crate) fn mark_armed() {
    IS_ARMED.store(true, Ordering::Release);
}

/// Marks a point. Execution continues, or the process terminates here if the point is armed.
#[inline]
pub fn hit(point: &str) {
    if is_armed() {
        // An action's return value has no meaning at a point.
        evaluate(point);
    }
}

/// Marks a point at which a test may block the task, with the action `pause` or `sleep`. The other
/// tasks of its thread move to another thread. On a node with armed failpoints this costs more than
/// [`hit`], so use it only for rare steps.
///
/// # Panics
/// If called from a `LocalSet` task on a multi-threaded runtime.
#[inline]
pub fn hold(point: &str) {
    if is_armed() {
        evaluate_blocking(point);
    }
}

#[cfg(feature = "failpoints")]
fn evaluate_blocking(point: &str) {
    use tokio::runtime::{Handle, RuntimeFlavor};
    let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    if let Ok(RuntimeFlavor::MultiThread) = flavor {
        tokio::task::block_in_place(|| evaluate(point));
    } else {
        evaluate(point);
    }
}

#[cfg(not(feature = "failpoints"))]
fn evaluate_blocking(_point: &str) {}

/// Whether a defect is planted here.
#[inline]
#[must_use]
pub fn is_planted(plant: &str) -> bool {
    is_armed() && evaluate(plant)
}

/// Whether the node should impersonate a different kind of node here.
#[inline]
#[must_use]
pub fn is_emulated(emulation: &str) -> bool {
    is_armed() && evaluate(emulation)
}

#[inline]
fn is_armed() -> bool {
    if !crate::IS_BUILT_IN {
        return false;
    }
    arm_from_environment();
    IS_ARMED.load(Ordering::Acquire)
}

/// Arms failpoints from the environment when the first one is reached. The tests of a single crate
/// need this, because they do not run the `quipu` command, which checks the names and arms
/// failpoints at startup.
fn arm_from_environment() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if let Ok(text) = std::env::var(crate::VARIABLE) {
            crate::arm(&text, |_| true)
                .expect("the environment variable lists valid failpoints and actions");
        }
    });
}

/// Runs the action of a failpoint. Returns whether that action is `return`.
#[cfg_attr(not(feature = "failpoints"), expect(unused_variables, reason = "the macro is empty"))]
fn evaluate(name: &str) -> bool {
    fail_point!(name, |_| true);
    false
}

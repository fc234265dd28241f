//! Captures panics in the simulated code as strings instead of printing them.

use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

thread_local! {
    /// The last panic on this thread while capturing was enabled.
    static CAPTURED: RefCell<Option<String>> = const { RefCell::new(None) };
    static IS_CAPTURING: RefCell<bool> = const { RefCell::new(false) };
}

/// Runs a closure and converts a panic into its message and location.
pub(crate) fn caught<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    listen();
    IS_CAPTURING.replace(true);
    let outcome = panic::catch_unwind(AssertUnwindSafe(run));
    IS_CAPTURING.replace(false);
    // A panic counts even if code inside `run` caught it.
    match (outcome, CAPTURED.take()) {
        (Ok(outcome), None) => Ok(outcome),
        (_, Some(message)) => Err(message),
        (Err(_), None) => Err("panicked without a message".to_owned()),
    }
}

/// Installs a panic hook that captures the message while capturing is enabled, and otherwise calls
/// the previous hook, which prints it.
fn listen() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if IS_CAPTURING.with_borrow(|is_listening| *is_listening) {
                CAPTURED.replace(Some(info.to_string()));
            } else {
                print(info);
            }
        }));
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_captured_as_its_message() {
        assert_eq!(caught(|| 7), Ok(7));
        let message = caught(|| assert_eq!(1 + 1, 3, "test message")).unwrap_err();
        assert!(message.contains("test message") && message.contains("panics.rs"), "{message}");
    }
}

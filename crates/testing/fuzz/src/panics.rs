//! Captures panics as strings instead of printing them.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

thread_local! {
    static IS_CAPTURING: Cell<bool> = const { Cell::new(false) };
    static CAPTURED: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `run`, and converts a panic into its location and message.
///
/// # Errors
/// The panic's location and message.
pub fn caught<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    static ONCE: Once = Once::new();
    ONCE.call_once(hook);
    IS_CAPTURING.set(true);
    let outcome = panic::catch_unwind(AssertUnwindSafe(run));
    IS_CAPTURING.set(false);
    outcome.map_err(|_| CAPTURED.take().unwrap_or_else(|| "panicked without a message".to_owned()))
}

/// Installs a panic hook that records the panic while `caught` is running on this thread, and
/// otherwise calls the previous hook.
fn hook() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if IS_CAPTURING.get() {
            CAPTURED.replace(Some(info.to_string()));
        } else {
            print(info);
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_converted_into_its_message() {
        assert_eq!(caught(|| 7), Ok(7));
        let message = caught(|| assert_eq!(1 + 1, 3, "of no use")).unwrap_err();
        assert!(message.contains("of no use") && message.contains("panics.rs"), "{message}");
    }
}

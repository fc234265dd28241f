//! Parses failpoint specifications and arms the failpoints.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::{IS_BUILT_IN, reach};

/// The environment variable that arms a node's failpoints at startup.
pub const VARIABLE: &str = "QUIPU_FAILPOINTS";
/// The action that terminates the process without unwinding.
const CRASH: &str = "crash";

/// Why a specification was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArmError {
    /// The build does not have the `failpoints` feature.
    #[error(
        "{VARIABLE} is set, but this build has no failpoints: unset it, or build quipu with the feature `failpoints`"
    )]
    NotBuiltIn,
    /// The text does not have the form `name=action`.
    #[error("{VARIABLE}: {text:?} is not name=action")]
    Malformed {
        /// The invalid text.
        text: String,
    },
    /// There is no failpoint with this name.
    #[error("{VARIABLE}: there is no failpoint {name:?}")]
    Unknown {
        /// The name.
        name: String,
    },
    /// The action is invalid.
    #[error("{VARIABLE}: {name}: {action:?}: {reason}")]
    Action {
        /// The failpoint.
        name: String,
        /// The action.
        action: String,
        /// What is wrong with it.
        reason: String,
    },
}

/// Arms failpoints from a specification of the form `name=action;name=action`.
///
/// The actions are those of the `fail` crate: `return` activates a planted defect or an emulation,
/// and `off` deactivates it.
///
/// There are two additional actions: `crash` terminates the process immediately, and
/// `N*off->crash` terminates it after N hits have passed. Nothing is armed if any part is
/// malformed, or has a name that `is_known` rejects. If the `fail` crate rejects an action, the
/// earlier parts stay armed.
///
/// # Errors
/// [`ArmError`], whose message is addressed to the user that set the variable.
pub fn arm(text: &str, is_known: fn(&str) -> bool) -> Result<(), ArmError> {
    for (name, action) in parse(IS_BUILT_IN, text, is_known)? {
        configure(name, action)?;
        reach::mark_armed();
    }
    Ok(())
}

fn configure(name: &str, action: Action<'_>) -> Result<(), ArmError> {
    match action {
        Action::Crash { after } => fail::cfg_callback(name, crash_after(after))
            .map_err(|reason| invalid_action(name, CRASH, &reason)),
        Action::Other(text) => {
            fail::cfg(name, text).map_err(|reason| invalid_action(name, text, &reason))
        }
    }
}

/// The action of a failpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action<'a> {
    Crash { after: u64 },
    Other(&'a str),
}

fn parse(
    is_built_in: bool,
    text: &str,
    is_known: fn(&str) -> bool,
) -> Result<Vec<(&str, Action<'_>)>, ArmError> {
    if !is_built_in {
        return Err(ArmError::NotBuiltIn);
    }
    let parts = text.split(';').map(str::trim).filter(|part| !part.is_empty());
    parts.map(|part| parse_entry(part, is_known)).collect()
}

fn parse_entry(text: &str, is_known: fn(&str) -> bool) -> Result<(&str, Action<'_>), ArmError> {
    let (name, action) =
        text.split_once('=').ok_or_else(|| ArmError::Malformed { text: text.to_owned() })?;
    if !is_known(name) {
        return Err(ArmError::Unknown { name: name.to_owned() });
    }
    Ok((name, parse_action(name, action)?))
}

fn parse_action<'a>(name: &str, action: &'a str) -> Result<Action<'a>, ArmError> {
    let Some(prefix) = action.strip_suffix(CRASH) else { return Ok(Action::Other(action)) };
    if prefix.is_empty() {
        return Ok(Action::Crash { after: 0 });
    }
    let passes = prefix.strip_suffix("*off->").and_then(|passes| passes.parse().ok());
    let after =
        passes.ok_or_else(|| invalid_action(name, action, "write crash or N*off->crash"))?;
    Ok(Action::Crash { after })
}

fn invalid_action(name: &str, action: &str, reason: &str) -> ArmError {
    let name = name.to_owned();
    let action = action.to_owned();
    let reason = reason.to_owned();
    ArmError::Action { name, action, reason }
}

fn crash_after(passes: u64) -> impl Fn() + Send + Sync + 'static {
    let remaining_passes = AtomicU64::new(passes);
    move || {
        let decrement = remaining_passes
            .try_update(Ordering::AcqRel, Ordering::Acquire, |count| count.checked_sub(1));
        if decrement.is_err() {
            crash();
        }
    }
}

/// Terminates the process with no unwinding and no flush, to imitate a power failure as closely as
/// a process can.
fn crash() -> ! {
    rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL)
        .expect("a process may signal itself");
    loop {
        std::thread::park();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POINTS: [&str; 2] = ["journal.flush.after", "journal.flush.before"];

    fn parse(is_built_in: bool, text: &str) -> Result<Vec<(&str, Action<'_>)>, ArmError> {
        super::parse(is_built_in, text, |name| POINTS.contains(&name))
    }

    #[test]
    fn a_specification_is_parsed_or_rejected_with_a_reason() {
        let [first, second] = POINTS;
        let text = format!("{first}=crash; {second}=3*off->crash;");
        let expected =
            vec![(first, Action::Crash { after: 0 }), (second, Action::Crash { after: 3 })];
        assert_eq!(parse(true, &text), Ok(expected));
        assert_eq!(parse(true, ""), Ok(Vec::new()));
        for (text, part) in [
            ("journal.flush.before", "is not name=action"),
            ("journal.flush.sideways=crash", "there is no failpoint \"journal.flush.sideways\""),
            ("journal.flush.before=x*off->crash", "write crash or N*off->crash"),
        ] {
            let refused = parse(true, text).expect_err(text).to_string();
            assert!(refused.contains(part), "{refused}");
        }
    }

    #[test]
    fn the_error_for_an_unknown_action_names_that_action() {
        let error = configure(POINTS[0], Action::Other("explode")).unwrap_err();
        assert!(
            matches!(&error, ArmError::Action { action, .. } if action == "explode"),
            "{error}"
        );
    }

    #[test]
    fn a_build_without_failpoints_refuses_every_word() {
        assert_eq!(parse(false, "journal.flush.before=crash"), Err(ArmError::NotBuiltIn));
        assert_eq!(parse(false, ""), Err(ArmError::NotBuiltIn));
        assert_eq!(arm("", |_| true).is_ok(), IS_BUILT_IN);
    }
}

//! What the errors of all operations have in common.

use crate::{Effect, ErrorCode, Retry};

/// The classification of an error: its code, its effect, its retry advice and its fields.
///
/// Derive it, with an `#[op(…)]` on each variant:
///
/// ```
/// #[derive(Debug, thiserror::Error, quipu_types::OperationError)]
/// enum CreateError {
///     #[error("topic {name} already exists")]
///     #[op(TopicExists, effect = None, topic = name)]
///     Exists { name: String },
/// }
/// ```
///
/// | Argument | Meaning |
/// |---|---|
/// | first | the name of an [`ErrorCode`], or an expression |
/// | `effect = …` | `None`, `Unknown`, or an expression |
/// | `retry = …` | a `Duration` or a [`Retry`]; the default is [`Retry::Never`] |
/// | `name = value`, `name` | a field; `name?` takes an `Option`, and `NAME` is a constant |
/// | `as error` | instead of all of these: the classification of another error |
/// | `pattern => …` | one of several cases, which are matched against the variant's last field |
///
/// Expressions can use references to the variant's fields, by name or as `_0`, `_1`. A variant with
/// `#[error(transparent)]` and no `#[op(…)]` has the classification of the error that it wraps.
///
/// An enum whose own variants never follow a proposal, such as that of a read, is marked with
/// `#[op(no_effect)]`. In any other enum, a variant without an effect does not compile:
///
/// ```compile_fail
/// #[derive(Debug, thiserror::Error, quipu_types::OperationError)]
/// enum CreateError {
///     #[error("topic {name} already exists")]
///     #[op(TopicExists, topic = name)]
///     Exists { name: String },
/// }
/// ```
pub trait OperationError: std::error::Error {
    /// The code, the effect and the retry advice.
    fn classify(&self) -> (ErrorCode, Effect, Retry);

    /// The stable code.
    fn code(&self) -> ErrorCode {
        let (code, _, _) = self.classify();
        code
    }

    /// Whether the operation may have happened.
    fn effect(&self) -> Effect {
        let (_, effect, _) = self.classify();
        effect
    }

    /// Whether, when and where to retry.
    fn retry(&self) -> Retry {
        let (_, _, retry) = self.classify();
        retry
    }

    /// The values in the error message as named fields, for programs.
    fn fields(&self) -> Vec<(&'static str, String)>;
}

/// The value of a field that is a list.
pub fn comma_separated(items: impl IntoIterator<Item: ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::error_code::REASON_FIELD;
    use crate::{NodeId, OperationError};

    #[derive(Debug, thiserror::Error, OperationError)]
    #[op(no_effect)]
    enum Read {
        #[error("too large")]
        #[op(RequestTooLarge, limit = 2 * 4, actual, type? = kind)]
        TooLarge { actual: usize, kind: Option<&'static str> },
        #[error("not the leader")]
        #[op(Some(node) => NotLeader, retry = crate::Retry::At(*node), leader = node)]
        #[op(None => LeaderUnknown, retry = Duration::from_millis(20))]
        NotLeader(Option<NodeId>),
    }

    #[derive(Debug, thiserror::Error, OperationError)]
    enum Write<E> {
        #[error("the deadline passed")]
        #[op(DeadlineExceeded, effect = Unknown, REASON_FIELD = "slow")]
        Deadline,
        #[error(transparent)]
        Wrapped(E),
        #[error(transparent)]
        #[op(_0.code(), effect = Unknown)]
        Overridden(E),
        #[error("no leader")]
        #[op(as Read::NotLeader(None))]
        NoLeader,
    }

    #[test]
    fn the_derive_classifies_each_variant_as_its_attributes_say() {
        let large = |kind| Read::TooLarge { actual: 9, kind };
        let moved = Read::NotLeader(Some(NodeId::new(3)));
        let table = [
            (Write::Deadline, "DeadlineExceeded unknown never reason=slow"),
            (Write::Wrapped(large(None)), "RequestTooLarge none never limit=8 actual=9"),
            (
                Write::Wrapped(large(Some("a"))),
                "RequestTooLarge none never limit=8 actual=9 type=a",
            ),
            (Write::Wrapped(moved), "NotLeader none at node 3 leader=3"),
            (Write::Overridden(large(None)), "RequestTooLarge unknown never"),
            (Write::NoLeader, "LeaderUnknown none after 20 ms"),
        ];
        for (error, expected) in table {
            let mut found = format!("{:?} {} {}", error.code(), error.effect(), error.retry());
            found.extend(error.fields().iter().map(|(name, value)| format!(" {name}={value}")));
            assert_eq!(found, expected);
        }
    }
}

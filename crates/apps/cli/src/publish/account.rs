//! Tracks the exact outcome of each line, so that the user can resume at the right line after an
//! interruption.

use quipu_client::{Error, Receipt};
use quipu_types::Effect;

use crate::exit::{self, Failure};

/// The outcomes of the published lines, added in line order.
#[derive(Debug, Default)]
pub(super) struct LineOutcomes {
    /// The number of lines that have an outcome.
    line_count: u64,
    /// The first line that is not stored. All lines before it are stored.
    missing: Option<Missing>,
    /// The last event that is stored.
    pub(super) last: Option<Receipt>,
}

/// The first line that is not stored, and the outcomes of the lines after it.
#[derive(Debug)]
struct Missing {
    line: u64,
    effect: Effect,
    /// The failure that stopped sending. It occurred either on this line or on a later line in
    /// another partition.
    cause: Option<anyhow::Error>,
    /// The number of later lines that were stored anyway.
    stored_after: u64,
    /// The line number of the last of them.
    last_stored_line: u64,
    /// The number of later lines that may have been stored.
    unknown_after: u64,
}

impl LineOutcomes {
    /// Records the outcome of the next line that was sent.
    pub(super) fn add(&mut self, outcome: Result<Receipt, Error>) {
        self.line_count += 1;
        match (outcome, &mut self.missing) {
            (Ok(receipt), None) => self.last = Some(receipt),
            (Ok(receipt), Some(missing)) => {
                self.last = Some(receipt);
                missing.stored_after += 1;
                missing.last_stored_line = self.line_count;
            }
            (Err(error), Some(missing)) => {
                if error.effect() == Effect::Unknown {
                    missing.unknown_after += 1;
                }
                if missing.cause.is_none() {
                    missing.cause = cause(error);
                }
            }
            (Err(error), None) => {
                let effect = error.effect();
                self.missing = Some(Missing::new(self.line_count, effect, cause(error)));
            }
        }
    }

    /// Records that the next line was not sent and that no further line was read.
    pub(super) fn end(&mut self, why: anyhow::Error) {
        let line = self.line_count + 1;
        let missing = self.missing.get_or_insert_with(|| Missing::new(line, Effect::None, None));
        missing.cause.get_or_insert(why);
    }

    /// Whether there is a line that is not stored.
    pub(super) const fn has_failure(&self) -> bool {
        self.missing.is_some()
    }

    /// Returns the number of stored lines.
    ///
    /// # Errors
    /// An error that names the first line that is not stored, the reason, and which lines before
    /// and after it are stored.
    pub(super) fn close(self) -> anyhow::Result<u64> {
        let Some(missing) = self.missing else { return Ok(self.line_count) };
        let Missing { line, effect, cause, stored_after, last_stored_line, unknown_after } =
            missing;
        let cause = cause.unwrap_or_else(|| Error::Closed.into());
        // A client error's message already includes its causes.
        let why = match cause.downcast_ref::<Error>() {
            Some(error) => error.to_string(),
            None => format!("{cause:#}"),
        };

        let mut text = format!("line {line}: {why}; {}", describe_stored_before(line - 1));
        if effect == Effect::Unknown {
            text.push_str(", and this one may be, too");
        }
        if stored_after > 0 {
            text.push_str(&format!(
                "; after it {stored_after} more are stored in other partitions, the last is line \
                 {last_stored_line}"
            ));
        }
        if unknown_after > 0 {
            text.push_str(&format!("; {unknown_after} more after it may be stored"));
        }
        Err(Failure::with_code(exit::code_of(&cause), text))
    }
}

impl Missing {
    const fn new(line: u64, effect: Effect, cause: Option<anyhow::Error>) -> Self {
        Self { line, effect, cause, stored_after: 0, last_stored_line: 0, unknown_after: 0 }
    }
}

/// Converts an error into the cause of the failure. Returns `None` for `Closed`, which only means
/// that an earlier failure stopped the producer.
fn cause(error: Error) -> Option<anyhow::Error> {
    if matches!(error, Error::Closed) { None } else { Some(error.into()) }
}

fn describe_stored_before(count: u64) -> String {
    match count {
        0 => "nothing is stored".to_owned(),
        1 => "the line before it is stored".to_owned(),
        _ => format!("the {count} lines before it are stored"),
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::TimestampMs;

    use super::*;

    fn stored() -> Result<Receipt, Error> {
        Ok(Receipt {
            topic: "t".into(),
            partition: 0,
            offset: Some(0),
            timestamp: TimestampMs::new(0),
            is_duplicate: false,
        })
    }

    fn told(outcomes: Vec<Result<Receipt, Error>>, end: Option<&str>) -> Result<u64, String> {
        let mut account = LineOutcomes::default();
        outcomes.into_iter().for_each(|outcome| account.add(outcome));
        if let Some(end) = end {
            account.end(Failure::usage(end));
        }
        account.close().map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn a_line_that_cannot_be_sent_is_named_with_what_is_stored_before_it() {
        assert_eq!(told(vec![stored(), stored()], None), Ok(2));
        let text = |count: usize| {
            let outcomes = (0..count).map(|_| stored()).collect();
            told(outcomes, Some("no JSON")).expect_err("sending ended with an error")
        };
        assert_eq!(text(0), "line 1: no JSON; nothing is stored");
        assert_eq!(text(1), "line 2: no JSON; the line before it is stored");
        assert_eq!(text(9), "line 10: no JSON; the 9 lines before it are stored");
    }

    #[test]
    fn a_lost_line_is_reported_with_its_cause_even_if_a_later_line_caused_it() {
        let refused = || Error::Invalid("refused".into());
        let outcomes = vec![stored(), Err(Error::Closed), stored(), Err(refused()), stored()];
        assert_eq!(
            told(outcomes, Some("the producer was closed")).expect_err("a line is lost"),
            "line 2: refused; the line before it is stored; after it 2 more are stored in other \
             partitions, the last is line 5"
        );
    }
}

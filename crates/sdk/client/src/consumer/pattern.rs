//! The patterns of a subscription. Servers know only regular expressions.

use quipu_types::ErrorCode;

use crate::{Error, Result};

/// Selects topics by their names.
#[derive(Clone, Debug)]
pub(super) enum Pattern {
    Glob(String),
    Regex(String),
}

impl Pattern {
    /// Rejects patterns in the syntax of another language, which would silently match no topic.
    pub(super) fn validate(&self) -> Result<()> {
        let is_foreign = |it: &char| !it.is_ascii_alphanumeric() && !"._-*".contains(*it);
        let problem = match self {
            Self::Glob(glob) => {
                let Some(character) = glob.chars().find(is_foreign) else { return Ok(()) };
                format!(
                    "pattern {glob:?} contains {character:?}, which no topic name does: the only \
                     wildcard is *, for any sequence of characters"
                )
            }
            Self::Regex(regex) if regex.ends_with(".>") => {
                format!("regular expression {regex:?} matches no topic name: use a glob with *")
            }
            Self::Regex(_) => return Ok(()),
        };
        Err(Error::local(ErrorCode::InvalidSubscription, problem))
    }

    /// The equivalent regular expression. The dot is the only special character in a topic name.
    pub(super) fn to_regex(&self) -> String {
        match self {
            Self::Glob(glob) => glob.replace('.', r"\.").replace('*', ".*"),
            Self::Regex(regex) => regex.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dot_in_a_glob_is_a_dot_and_wildcards_of_other_languages_are_rejected() {
        let glob = |text: &str| Pattern::Glob(text.to_owned());
        assert_eq!(glob("court.*").to_regex(), r"court\..*");
        assert!(glob("*.dlq-2_b").validate().is_ok());
        let regex = Pattern::Regex("court.>".to_owned());
        for pattern in [glob("court.>"), glob("court.#"), glob(r"court\..*"), regex] {
            let error = pattern.validate().unwrap_err();
            assert_eq!(error.code(), Some(ErrorCode::InvalidSubscription), "{pattern:?}");
        }
    }
}

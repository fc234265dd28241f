//! The parameters in the query string of a request, or in the body of a form.

use std::any::Any;
use std::fmt::Display;
use std::num::ParseIntError;
use std::str::FromStr;
use std::sync::Arc;

use axum::http::StatusCode;
use percent_encoding::percent_decode_str;

use crate::error_map::ApiError;
use crate::problem::{Problem, Result};

/// A query string, without its `?`.
#[derive(Clone, Debug)]
pub struct Query(Arc<str>);

impl Query {
    pub fn parse(text: &str) -> Self {
        Self(text.into())
    }

    /// The names, and the values as they were sent.
    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.split('&').filter_map(|pair| pair.split_once('='))
    }

    fn decoded(&self, name: &str) -> impl Iterator<Item = Vec<u8>> {
        self.pairs()
            .filter(move |(key, _)| *key == name)
            .map(|(_, value)| percent_decode_str(&value.replace('+', " ")).collect())
    }

    /// The decoded values of a parameter, which may be repeated.
    pub fn values(&self, name: &str) -> impl Iterator<Item = String> {
        self.decoded(name).map(|value| String::from_utf8_lossy(&value).into_owned())
    }

    /// The value of a parameter that may not be repeated.
    pub(crate) fn bytes(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let mut values = self.decoded(name);
        let first = values.next();
        if values.next().is_some() {
            return Err(Problem::invalid(name, "it is given twice: remove one"));
        }
        Ok(first)
    }

    /// Parses a parameter that may not be repeated.
    pub fn one<T: FromStr<Err: Display + 'static>>(&self, name: &str) -> Result<Option<T>> {
        // This rejects a repeated parameter.
        self.bytes(name)?;
        Ok(self.all(name)?.pop())
    }

    pub fn all<T: FromStr<Err: Display + 'static>>(&self, name: &str) -> Result<Vec<T>> {
        self.values(name)
            .map(|text| text.parse::<T>().map_err(|error| invalid_value(name, &error)))
            .collect()
    }

    /// Rejects unknown parameters, because a misspelled one would silently have no effect.
    pub(crate) fn check_names(&self, known: &[&str]) -> Result<()> {
        if let Some(name) = self.0.split('&').find(|it| !it.is_empty() && !it.contains('=')) {
            return Err(Problem::invalid(
                name,
                "it has no value: write NAME=VALUE, and & in a value as %26",
            ));
        }

        let Some((name, _)) = self.pairs().find(|(name, _)| !known.contains(name)) else {
            return Ok(());
        };
        Err(Problem::invalid(
            name,
            format_args!("this route has no such parameter: it has [{}]", known.join(", ")),
        ))
    }

    /// Whether a parameter has this value. Case is ignored, because Python sends `True`.
    pub(crate) fn has(&self, name: &str, value: &str) -> bool {
        self.values(name).any(|given| given.eq_ignore_ascii_case(value))
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.has(name, "true")
    }

    /// The items that `offset` and `limit` select. A negative number means no bound.
    pub(crate) fn page<T>(&self, items: impl IntoIterator<Item = T>) -> Result<Vec<T>, ApiError> {
        let offset = self.count("offset")?;
        let limit = self.count("limit")?;
        Ok(items.into_iter().skip(offset.unwrap_or(0)).take(limit.unwrap_or(usize::MAX)).collect())
    }

    fn count(&self, name: &str) -> Result<Option<usize>, ApiError> {
        let Some(text) = self.values(name).next() else { return Ok(None) };
        let number: i64 = text.parse().map_err(|_| {
            let message = format!("{name} is \"{text:.64}\": use a whole number");
            ApiError::of_status(StatusCode::BAD_REQUEST, message)
        })?;
        Ok(usize::try_from(number).ok())
    }
}

fn invalid_value<E: Display + 'static>(name: &str, error: &E) -> Problem {
    let is_number = (error as &dyn Any).is::<ParseIntError>();
    let advice = if is_number { ": use a whole number" } else { "" };
    Problem::invalid(name, format_args!("{:.500}{advice}", error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_decoded_and_pages_are_selected() {
        let query = Query::parse("deleted=True&prefix=a%2Fb+c&&x&offset=1&limit=-1");
        assert!(query.flag("deleted") && !query.flag("x"));
        assert_eq!(query.values("prefix").collect::<Vec<_>>(), ["a/b c"]);
        assert_eq!(query.page(1..4).unwrap(), [2, 3]);
        assert_eq!(Query::parse("limit=1").page(1..4).unwrap(), [1]);
        assert_eq!(Query::parse("limit=many").page(1..4).unwrap_err().code, 400);
    }
}

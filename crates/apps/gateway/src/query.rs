//! The parameters in the query string of a request. Unknown parameters are ignored.

use std::sync::Arc;

use axum::http::StatusCode;
use percent_encoding::percent_decode_str;

use crate::error_map::ApiError;

/// A query string, without its `?`.
#[derive(Clone, Debug)]
pub(crate) struct Query(Arc<str>);

impl Query {
    pub(crate) fn parse(text: &str) -> Self {
        Self(text.into())
    }

    /// The decoded values of a parameter, which may be repeated.
    pub(crate) fn values(&self, name: &str) -> impl Iterator<Item = String> {
        let pairs = self.0.split('&').filter_map(|pair| pair.split_once('='));
        pairs.filter(move |(key, _)| *key == name).map(|(_, value)| {
            percent_decode_str(&value.replace('+', " ")).decode_utf8_lossy().into_owned()
        })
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
        let (offset, limit) = (self.count("offset")?, self.count("limit")?);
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

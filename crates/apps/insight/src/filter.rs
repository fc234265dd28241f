//! Selects records by their decoded content. A filter is data, and never a program.

use std::cmp::Ordering;

use quipu_client::{Error, Record, Result};
use quipu_events::{AnyEvent, Meta, has_envelope};
use quipu_types::dead_letters::{origin, origin_topic};
use quipu_worker::REDRIVE_ORIGIN;

use crate::decode::{Decoded, Form, Resolved};
use crate::json::{DEPTH_MAX, Json};

/// Each term reads a record once, so these two bound the cost of a record.
pub const TERMS_MAX: usize = 16;
const TERM_BYTES_MAX: usize = 1_024;

const QUOTES: [char; 2] = ['"', '\''];

/// A record with its decoded parts.
pub struct Content<'r> {
    pub record: &'r Record,
    pub key: Option<Decoded>,
    pub value: Option<Decoded>,
}

impl<'r> Content<'r> {
    pub fn new(record: &'r Record, schemas: &Resolved) -> Self {
        Self { record, key: schemas.key(record), value: schemas.value(record) }
    }

    /// The `CloudEvents` attributes, if the record has valid ones.
    pub fn envelope(&self) -> Option<Meta> {
        if !has_envelope(self.record) {
            return None;
        }
        AnyEvent::read(self.record, None).ok().map(|event| event.meta().clone())
    }

    /// The value, if it is JSON or was decoded by a schema.
    pub fn json(&self) -> Option<Json<'_>> {
        let value = self.value.as_ref()?;
        matches!(value.form, Form::Json | Form::Schema { .. }).then(|| Json::new(&value.text))
    }

    /// Visits the texts at `key`, `type`, `header.NAME`, or the path of a field, which may start with
    /// `value.`. The flag is set for a string.
    pub fn at(&self, path: &str, visit: &mut dyn FnMut(&str, bool)) {
        if let Some(name) = path.strip_prefix("header.") {
            let named = self.record.headers.iter().filter(|header| header.key() == name);
            for value in named.filter_map(|it| it.value()) {
                visit(&String::from_utf8_lossy(value), true);
            }
        } else if path == "key" {
            if let Some(key) = &self.key {
                visit(&Json::new(&key.text).text(), true);
            }
        } else if path == "type"
            && let Some(envelope) = self.envelope()
        {
            visit(&envelope.event_type, true);
        } else if let Some(json) = self.json() {
            let path = path.strip_prefix("value.").unwrap_or(path);
            json.at(path, &mut |found| visit(&found.text(), found.is_string()));
        }
    }

    fn is_event(&self, tenant: Option<&str>, types: &[String]) -> bool {
        let record = self.record;
        let mut has_type = types.is_empty();
        self.at("type", &mut |found, _| has_type |= types.iter().any(|it| it == found));

        let is_tenant = |wanted| {
            record.header_text("ce_tenant") == Some(wanted)
                || self.envelope().is_some_and(|it| it.tenant.as_deref() == Some(wanted))
        };
        let first = record.header_text(REDRIVE_ORIGIN).map(origin_topic);
        has_type && tenant.is_none_or(is_tenant) && first != Some(&*record.topic)
    }

    /// `wanted` is in lower case.
    fn contains(&self, wanted: &str) -> bool {
        let has = |text: &str| text.to_lowercase().contains(wanted);
        let mut headers = self.record.headers.iter().filter_map(|header| header.value());
        let mut is_found = self.key.iter().chain(&self.value).any(|it| has(&it.text))
            || headers.any(|value| has(&String::from_utf8_lossy(value)));
        // Some libraries write every character outside ASCII as an escape.
        if let Some(json) = self.json().filter(|it| !is_found && it.text().contains('\\')) {
            json.scalars(DEPTH_MAX, &mut |name, value| is_found |= has(name) || has(&value.text()));
        }
        is_found
    }
}

/// Terms that must all hold.
#[derive(Clone, Debug, Default)]
pub struct Filter(Vec<Term>);

#[derive(Clone, Debug)]
enum Term {
    Text(String),
    Event { tenant: Option<String>, types: Vec<String> },
    Condition { path: String, order: Ordering, is_negated: bool, value: String },
}

impl Filter {
    /// Parses terms. One is a condition `PATH OPERATOR VALUE` with `=`, `!=`, `<` or `>`, or else a
    /// text that may be anywhere, in any case. Quotes around a text or a value are removed.
    pub fn parse(terms: &[String]) -> Result<Self> {
        let terms = Vec::from_iter(terms.iter().flat_map(|term| conditions(term)));
        if terms.len() > TERMS_MAX || terms.iter().any(|term| term.len() > TERM_BYTES_MAX) {
            return Err(Error::invalid(format!(
                "a filter has at most {TERMS_MAX} terms of {TERM_BYTES_MAX} bytes: remove or shorten one"
            )));
        }
        terms.iter().map(|term| Term::parse(term.trim())).collect::<Result<_>>().map(Self)
    }

    /// Also requires a tenant and one of the types, as far as they are given. An event then matches
    /// only once, even if it was redriven.
    #[must_use]
    pub fn with_events(mut self, tenant: Option<&str>, types: &[String]) -> Self {
        if tenant.is_some() || !types.is_empty() {
            let types = types.iter().map(|it| it.trim().to_owned()).collect();
            self.0.push(Term::Event { tenant: tenant.map(str::to_owned), types });
        }
        self
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Why [`Self::matches`] cannot judge a record: it needs a value that could not be decoded.
    pub fn obstacle<'c>(&self, content: &'c Content<'_>) -> Option<&'c str> {
        let needs_value = |term: &Term| match term {
            Term::Text(_) => true,
            Term::Event { .. } => false,
            Term::Condition { path, .. } => {
                path != "key" && path != "type" && !path.starts_with("header.")
            }
        };
        let why = content.value.as_ref()?.schema_error.as_deref();
        why.filter(|_| content.json().is_none() && self.0.iter().any(needs_value))
    }

    /// Like [`Self::matches`], but an obstacle is an error.
    pub fn selects(&self, content: &Content<'_>) -> Result<bool> {
        let Some(why) = self.obstacle(content) else { return Ok(self.matches(content)) };
        Err(Error::invalid(format!(
            "cannot filter {} by its value ({why}): retry, leave it out of the range, or filter by key, type or header",
            origin(&content.record.topic, content.record.partition, content.record.offset)
        )))
    }

    pub fn matches(&self, content: &Content<'_>) -> bool {
        self.0.iter().all(|term| match term {
            Term::Text(text) => content.contains(text),
            Term::Event { tenant, types } => content.is_event(tenant.as_deref(), types),
            Term::Condition { path, order, is_negated, value } => {
                let mut holds = false;
                content.at(path, &mut |found, is_string| {
                    // The strings `007` and `7` are different ids, but a decimal is often a string.
                    let is_exact = is_string && order.is_eq();
                    holds |= if is_exact {
                        found == value
                    } else {
                        compare(found, value) == Some(*order)
                    };
                });
                holds != *is_negated
            }
        })
    }
}

impl Term {
    fn parse(term: &str) -> Result<Self> {
        let is_operator = |it: char| "=!<>".contains(it);
        let (path, rest) = term.split_at(term.find(is_operator).unwrap_or(0));
        let (operator, value) = rest.split_at(rest.find(|it| !is_operator(it)).unwrap_or(0));
        if path.is_empty() || path.contains(QUOTES) || ["", "!"].contains(&operator) {
            return Ok(Self::Text(in_quotes(term).unwrap_or(term).to_lowercase()));
        }

        let invalid = |part: &str| {
            Error::invalid(format!(
                "the filter {term:?} has `{part}`: use =, !=, < or >, join conditions with `and`, or put a text in quotes"
            ))
        };
        let order = match operator {
            "=" | "==" | "!=" => Ordering::Equal,
            "<" => Ordering::Less,
            ">" => Ordering::Greater,
            _ => return Err(invalid(operator)),
        };

        let path = path.trim().to_owned();
        let value = value.trim();
        // Without quotes, these words are more likely meant to join conditions.
        let mut outside = term.split(QUOTES).step_by(2).flat_map(str::split_whitespace);
        if let Some(word) = outside.find(|it| {
            *it != value && ["and", "or", "&&", "||"].contains(&it.to_lowercase().as_str())
        }) {
            return Err(invalid(word));
        }
        if order.is_ne() && value.contains(',') && value.replace(',', "").parse::<f64>().is_ok() {
            return Err(Error::invalid(format!(
                "the filter {term:?} has a comma in a number: write it as 1000.5"
            )));
        }

        Ok(Self::Condition {
            path,
            order,
            is_negated: operator == "!=",
            value: in_quotes(value).unwrap_or(value).to_owned(),
        })
    }
}

fn in_quotes(text: &str) -> Option<&str> {
    QUOTES.into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote))
}

/// The conditions that `and` joins outside of quotes, or else the whole term.
fn conditions(term: &str) -> Vec<&str> {
    let parts =
        Vec::from_iter(term.split(" and ").flat_map(|it| it.split(" AND ")).take(TERMS_MAX + 1));
    let is_condition =
        |it: &&str| it.contains(['=', '<', '>']) && it.matches('"').count().is_multiple_of(2);
    if parts.iter().all(is_condition) { parts } else { vec![term] }
}

/// Compares as numbers if `wanted` is one, and as texts otherwise.
fn compare(found: &str, wanted: &str) -> Option<Ordering> {
    match (found.parse::<i128>(), wanted.parse::<i128>(), wanted.parse::<f64>()) {
        (Ok(found), Ok(wanted), _) => Some(found.cmp(&wanted)),
        (_, _, Ok(wanted)) => found.parse::<f64>().ok()?.partial_cmp(&wanted),
        _ => Some(found.cmp(wanted)),
    }
}

#[cfg(test)]
mod tests {
    use quipu_client::{RecordHeader, TimestampMs};

    use super::*;

    fn holds(value: &str, term: &str) -> bool {
        let record = Record {
            topic: "fees".into(),
            partition: 0,
            offset: 0,
            timestamp: TimestampMs::new(0),
            key: Some("007".into()),
            value: Some(value.to_owned().into()),
            headers: vec![RecordHeader::new("ce_type", Some("FeeUpdated".into()))],
        };
        Filter::parse(&[term.to_owned()])
            .unwrap()
            .matches(&Content::new(&record, &Resolved::default()))
    }

    #[test]
    fn terms_select_by_text_key_type_header_and_field() {
        let value = r#"{"n":9.0,"id":89014103211118510721,"who":"J\u00f6rg","type":"a=b","price":"12.50",
            "none":null,"a.b":1,"items":[{"sku":"x"},{"sku":"y"}],"tags":["t"],"sig":"YQ=="}"#;
        let held = "JÖRG|feeupd|YQ==|\"a=b\"|key = 007|type=FeeUpdated|value.type = a=b|n=9|n<10|price > 9\
            |header.ce_type != x|id > 89014103211118510720|items.sku = y|items.0.sku = x|tags = t|a.b = 1|gone != 1|key = '007'|who != 'a or b'|n = 9 and key = 007|none = null";
        for term in held.split('|') {
            assert!(holds(value, term), "{term}");
        }
        for term in "absent|key = 7|n != 9|n > 10|id = 89014103211118510720|items.0.sku = y|none > 1|gone = 1|n != 1 AND key = 7".split('|') {
            assert!(!holds(value, term), "{term}");
        }
    }

    #[test]
    fn the_cost_of_a_filter_is_bounded() {
        assert!(!holds(&format!("{}\"\\n\"{}", "[".repeat(50_000), "]".repeat(50_000)), "a = 1"));
        assert!(Filter::parse(&vec!["a".to_owned(); TERMS_MAX + 1]).is_err());
    }

    #[test]
    fn an_operator_that_does_not_exist_is_an_error_and_not_a_text() {
        assert!(
            ["a >= 1", "a = 1 or a = 2", "a => 1", "a > 1 and b", "a > 1,000"]
                .iter()
                .all(|it| Filter::parse(&[(*it).to_owned()]).is_err())
        );
    }
}

//! Selects records by their decoded content. A filter is data, and never a program.

use std::cmp::Ordering;

use quipu_client::{Error, Record, Result};
use quipu_events::{AnyEvent, Meta, has_envelope};
use quipu_types::dead_letters::{origin, origin_topic};
use quipu_worker::REDRIVE_ORIGIN;

use crate::decode::{Decoded, Form, Resolved};
use crate::json::{DEPTH_MAX, Json};

/// Maximum number of terms in a filter. Each term reads a record once, so this and `TERM_BYTES_MAX`
/// bound the cost of filtering a record.
pub const TERMS_MAX: usize = 16;
const TERM_BYTES_MAX: usize = 1_024;

const OPERATORS: [char; 4] = ['=', '!', '<', '>'];
const QUOTES: [char; 2] = ['"', '\''];
/// Without quotes, these words are more likely meant to join conditions than to be in a value.
const CONNECTIVES: [&str; 4] = ["and", "or", "&&", "||"];

/// The kind of value that a text in a record stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextKind {
    String,
    /// Any other JSON value, such as a number.
    Literal,
}

impl TextKind {
    pub fn of(value: Json<'_>) -> Self {
        if value.is_string() { Self::String } else { Self::Literal }
    }
}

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
        match value.form {
            Form::Json | Form::Schema { .. } => Some(Json::new(&value.text)),
            Form::Text | Form::Hex => None,
        }
    }

    /// Visits the texts at `key`, `type`, `header.NAME`, or the path of a field, which may start with
    /// `value.`.
    pub fn at(&self, path: &str, visit: &mut dyn FnMut(&str, TextKind)) {
        if let Some(name) = path.strip_prefix("header.") {
            let headers = self.record.headers.iter().filter(|header| header.key() == name);
            for value in headers.filter_map(|it| it.value()) {
                visit(&String::from_utf8_lossy(value), TextKind::String);
            }
        } else if path == "key" {
            if let Some(key) = &self.key {
                visit(&Json::new(&key.text).text(), TextKind::String);
            }
        } else if path == "type"
            && let Some(envelope) = self.envelope()
        {
            visit(&envelope.event_type, TextKind::String);
        } else if let Some(json) = self.json() {
            let path = path.strip_prefix("value.").unwrap_or(path);
            json.at(path, &mut |field| visit(&field.text(), TextKind::of(field)));
        }
    }

    fn is_event(&self, tenant: Option<&str>, types: &[String]) -> bool {
        let record = self.record;
        let mut has_type = types.is_empty();
        self.at("type", &mut |found, _| has_type |= types.iter().any(|it| it == found));

        // Skip an event that was redriven into its own topic. Its original matches too, and the
        // event must be selected only once.
        let is_redriven_copy =
            record.header_text(REDRIVE_ORIGIN).map(origin_topic) == Some(&*record.topic);
        has_type && tenant.is_none_or(|tenant| self.has_tenant(tenant)) && !is_redriven_copy
    }

    fn has_tenant(&self, tenant: &str) -> bool {
        self.record.header_text("ce_tenant") == Some(tenant)
            || self.envelope().is_some_and(|envelope| envelope.tenant.as_deref() == Some(tenant))
    }

    /// `wanted` is in lower case. The path `value` is the whole value.
    fn contains_at(&self, path: &str, wanted: &str) -> bool {
        let has = |text: &str| text.to_lowercase().contains(wanted);
        let mut is_found = path == "value" && self.value.iter().any(|it| has(&it.text));
        self.at(path, &mut |found, _| is_found |= has(found));
        is_found
    }

    /// `wanted` is in lower case.
    fn contains(&self, wanted: &str) -> bool {
        let has = |text: &str| text.to_lowercase().contains(wanted);
        let mut headers = self.record.headers.iter().filter_map(|header| header.value());
        let mut is_found = self.key.iter().chain(&self.value).any(|it| has(&it.text))
            || headers.any(|value| has(&String::from_utf8_lossy(value)));
        // Some libraries write every character outside ASCII as an escape.
        if !is_found
            && let Some(json) = self.json()
            && json.text().contains('\\')
        {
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
    Event {
        tenant: Option<String>,
        types: Vec<String>,
    },
    Condition {
        path: String,
        order: Ordering,
        is_negated: bool,
        value: String,
    },
    /// `text` is in lower case.
    Contains {
        path: String,
        text: String,
    },
    /// Alternatives, of which one must hold.
    Any(Vec<Filter>),
}

impl Filter {
    /// Parses terms. One has conditions `PATH OPERATOR VALUE` with `=`, `!=`, `<`, `>` or `contains`,
    /// joined by `and` and `or`. Or else it is a text that may be anywhere, in any case. Quotes
    /// around a text or a value are removed.
    pub fn parse(terms: &[String]) -> Result<Self> {
        let terms: Vec<_> = terms.iter().map(|term| alternatives(term)).collect::<Result<_>>()?;
        let parts = Vec::from_iter(terms.iter().flatten().flatten());
        if parts.len() > TERMS_MAX || parts.iter().any(|part| part.len() > TERM_BYTES_MAX) {
            return Err(Error::invalid(format!(
                "a filter has at most {TERMS_MAX} terms of {TERM_BYTES_MAX} bytes: remove or shorten one"
            )));
        }

        let mut filter = Self::default();
        for term in &terms {
            let parsed = term.iter().map(|parts| Self::all_of(parts));
            filter.0.push(Term::Any(parsed.collect::<Result<_>>()?));
        }
        Ok(filter)
    }

    fn all_of(parts: &[&str]) -> Result<Self> {
        parts.iter().map(|part| Term::parse(part.trim())).collect::<Result<_>>().map(Self)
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
        let why = content.value.as_ref()?.schema_error.as_deref()?;
        if content.json().is_some() || !self.0.iter().any(Term::needs_value) {
            return None;
        }
        Some(why)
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
            Term::Any(alternatives) => alternatives.iter().any(|it| it.matches(content)),
            Term::Contains { path, text } => content.contains_at(path, text),
            Term::Condition { path, order, is_negated, value } => {
                let mut holds = false;
                content.at(path, &mut |found, kind| {
                    // Test strings for equality as text, because `007` and `7` are different ids.
                    // `<` and `>` still compare them as numbers, because decimals are often stored
                    // as strings.
                    let is_exact = kind == TextKind::String && order.is_eq();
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
    fn needs_value(&self) -> bool {
        match self {
            Self::Text(_) => true,
            Self::Event { .. } => false,
            Self::Any(alternatives) => {
                alternatives.iter().flat_map(|it| &it.0).any(Self::needs_value)
            }
            Self::Condition { path, .. } | Self::Contains { path, .. } => {
                path != "key" && path != "type" && !path.starts_with("header.")
            }
        }
    }

    fn parse(term: &str) -> Result<Self> {
        if let Some((path, value)) = containment(term) {
            check_connectives(term, value)?;
            let text = in_quotes(value).unwrap_or(value).to_lowercase();
            return Ok(Self::Contains { path: path.to_owned(), text });
        }

        let is_operator = |it: char| OPERATORS.contains(&it);
        // Without an operator, `path` is empty. Without a value, `operator` is empty.
        let (path, rest) = term.split_at(term.find(is_operator).unwrap_or(0));
        let (operator, value) = rest.split_at(rest.find(|it| !is_operator(it)).unwrap_or(0));
        if path.is_empty() || path.contains(QUOTES) || ["", "!"].contains(&operator) {
            return Ok(Self::Text(in_quotes(term).unwrap_or(term).to_lowercase()));
        }

        let order = match operator {
            "=" | "==" | "!=" => Ordering::Equal,
            "<" => Ordering::Less,
            ">" => Ordering::Greater,
            _ => return Err(unexpected(term, operator)),
        };

        let path = path.trim().to_owned();
        let value = value.trim();
        check_connectives(term, value)?;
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

fn unexpected(term: &str, part: &str) -> Error {
    Error::invalid(format!(
        "the filter {term:?} has `{part}`: use =, !=, <, > or contains, join whole conditions with `and` or `or`, or put a text in quotes"
    ))
}

fn check_connectives(condition: &str, value: &str) -> Result<()> {
    let unquoted_words = condition.split(QUOTES).step_by(2).flat_map(str::split_whitespace);
    for word in unquoted_words {
        if word != value && CONNECTIVES.contains(&word.to_lowercase().as_str()) {
            return Err(unexpected(condition, word));
        }
    }
    Ok(())
}

/// The path and the value of `PATH contains VALUE`.
fn containment(condition: &str) -> Option<(&str, &str)> {
    let (path, rest) = condition.trim().split_once(' ')?;
    let (operator, value) = rest.trim_start().split_once(' ')?;
    let is_path = !path.contains(QUOTES) && !path.contains(OPERATORS);
    (is_path && operator.eq_ignore_ascii_case("contains")).then_some((path, value.trim()))
}

/// The alternatives that `or` joins, each with the conditions that `and` joins. If one part is not
/// a condition, the term stays whole.
fn alternatives(term: &str) -> Result<Vec<Vec<&str>>> {
    let joined = Vec::from_iter(split(term, " or ").into_iter().map(|it| split(it, " and ")));
    let parts: Vec<&str> = joined.concat();
    let is_condition = |part: &str| part.contains(['=', '<', '>']) || containment(part).is_some();
    if parts.len() == 1 || !parts.iter().copied().all(is_condition) {
        return Ok(vec![vec![term]]);
    }
    if parts.iter().any(|part| part.trim_start().starts_with('(')) {
        return Err(Error::invalid(format!(
            "the filter {term:?} has parentheses: write their content as a term of its own"
        )));
    }
    Ok(joined)
}

/// Splits at a connective in any case, unless it is in quotes or is the value of a condition.
fn split<'t>(text: &'t str, connective: &str) -> Vec<&'t str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut open_quote: Option<char> = None;
    for (index, character) in text.char_indices() {
        let Some(before) = text.get(start..index) else { continue };
        let ahead = text.get(index..index + connective.len());
        if open_quote.is_some() {
            open_quote = open_quote.filter(|quote| *quote != character);
        } else if QUOTES.contains(&character) && !before.ends_with(char::is_alphanumeric) {
            open_quote = Some(character);
        } else if ahead.is_some_and(|it| it.eq_ignore_ascii_case(connective))
            && !lacks_value(before)
            && parts.len() < TERMS_MAX
        {
            parts.push(before);
            start = index + connective.len();
        }
    }
    parts.push(&text[start..]);
    parts
}

/// Whether the last word is an operator.
fn lacks_value(condition: &str) -> bool {
    let last_word = condition.split_whitespace().next_back();
    last_word.is_some_and(|word| word.trim_matches(OPERATORS).is_empty())
}

/// Compares as numbers if `wanted` is one, and as texts otherwise.
fn compare(found: &str, wanted: &str) -> Option<Ordering> {
    if let Ok(found) = found.parse::<i128>()
        && let Ok(wanted) = wanted.parse::<i128>()
    {
        return Some(found.cmp(&wanted));
    }
    if let Ok(wanted) = wanted.parse::<f64>() {
        return found.parse::<f64>().ok()?.partial_cmp(&wanted);
    }
    Some(found.cmp(wanted))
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
            is_in_store: false,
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
    fn or_joins_conditions_less_tightly_than_and_and_contains_finds_a_part() {
        let value = r#"{"n":9,"who":"O'Neil or n = 1","state":"OR"}"#;
        for (term, expected) in [
            ("n = 1 or n = 9", true),
            ("n = 1 OR n = 2", false),
            ("n = 9 or n = 1 and key = x", true),
            ("n = 1 or n = 9 and key = x", false),
            ("state = OR or state = WA", true),
            ("who contains o'neil and key contains 07", true),
            ("who contains 'or n = 1'", true),
            ("who = 'x or n = 9 or n = 1'", false),
            ("state contains neil", false),
            ("value contains neil", true),
            ("neil or n", true),
        ] {
            assert_eq!(holds(value, term), expected, "{term}");
        }
        assert!(Filter::parse(&[["n = 1"; TERMS_MAX + 1].join(" or ")]).is_err());
    }

    #[test]
    fn the_cost_of_a_filter_is_bounded() {
        assert!(!holds(&format!("{}\"\\n\"{}", "[".repeat(50_000), "]".repeat(50_000)), "a = 1"));
        assert!(Filter::parse(&vec!["a".to_owned(); TERMS_MAX + 1]).is_err());
    }

    #[test]
    fn an_operator_that_does_not_exist_is_an_error_and_not_a_text() {
        assert!(
            [
                "a >= 1",
                "a = 1 or 2",
                "a contains x or y",
                "(a = 1 or a = 2) and b = 3",
                "a => 1",
                "a > 1 and b",
                "a > 1,000"
            ]
            .iter()
            .all(|it| Filter::parse(&[(*it).to_owned()]).is_err())
        );
    }
}

//! Expressions in the Common Expression Language (CEL) over JSON, for rules and flows.
//!
//! - It is the only crate that uses `cel`.
//! - Must not know: events, clocks, the network.
//! - Invariant: the limits below bound the time, memory and stack of every call, so a result never
//!   depends on a deadline.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, LazyLock};

use cel::parser::PrattParser;
use cel::{Context, Env, ExecutionError, IdedExpr, RuntimeOptions};
use serde::{Deserialize, Serialize};
use serde_json::Value;

mod outline;
mod result;

use outline::Outline;

const TEXT_BYTES_MAX: usize = 4 << 10;
/// Maximum number of ASCII punctuation marks in an expression. It bounds chains such as `1+1+1`,
/// which the parser does not limit, and whose tree could overflow the stack when it is dropped.
const PUNCTUATION_MAX: usize = 1_000;
/// The parser recurses for each `?:` of a chain, and does not count that as nesting.
const QUESTION_MARKS_MAX: usize = 64;
const NODES_MAX: usize = 200;
/// Maximum nesting depth of an expression. It bounds the stack, because the parser and the
/// interpreter are recursive.
const DEPTH_MAX: u16 = 16;
const ITERATIONS_MAX: u64 = 1_000;
/// Maximum total size of the fields that one evaluation reads. A field counts once for each mention
/// in the expression, because each mention may copy it.
const READ_BYTES_MAX: usize = 256 << 10;
/// Maximum total size of the fields that the body of a loop reads from outside the loop. It is
/// small, because they are read again in every iteration.
const LOOP_READ_BYTES_MAX: usize = 4 << 10;
const RESULT_BYTES_MAX: usize = 512 << 10;
/// The bytes that each JSON value counts toward the limits on sizes, in addition to its content.
const VALUE_BYTES: usize = 16;
/// Maximum length of an error message from `cel`, in characters. Its messages quote whole values.
const REASON_CHARS_MAX: usize = 200;

static ENV: LazyLock<Arc<Env>> = LazyLock::new(|| {
    let mut env = Env::stdlib();
    env.set_options(RuntimeOptions::default().with_max_iterations(ITERATIONS_MAX));
    Arc::new(env)
});

/// Why an expression is not accepted, or has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExpressionError {
    #[error("invalid expression: {0}")]
    Invalid(String),
    #[error("the expression exceeds the limit of {limit} {unit}: simplify it")]
    TooLarge { limit: usize, unit: &'static str },
    #[error("the expression cannot be evaluated: {0}")]
    Failed(String),
}

/// A parsed expression. Cheap to clone. It is serialized as its text.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "String")]
pub struct Expression(Arc<Parsed>);

/// An expression that must be true or false.
pub type Condition = Expression;

#[derive(Debug)]
struct Parsed {
    text: String,
    tree: IdedExpr,
    outline: Outline,
}

impl Expression {
    /// # Errors
    /// If the text is not CEL, exceeds a limit, or calls an unknown function.
    pub fn parse(text: &str) -> Result<Self, ExpressionError> {
        check_limit(text.len(), TEXT_BYTES_MAX, "bytes")?;
        let marks = text.bytes().filter(u8::is_ascii_punctuation).count();
        check_limit(marks, PUNCTUATION_MAX, "punctuation marks")?;
        check_limit(text.matches('?').count(), QUESTION_MARKS_MAX, "question marks")?;

        let parser = PrattParser::new().max_recursion_depth(DEPTH_MAX);
        let tree = catch_panic(|| {
            parser.parse(text).map_err(|failure| {
                let Some(error) = failure.errors.first() else { return String::new() };
                let (_line, column) = error.pos;
                format!("at character {column}: {}", error.msg)
            })
        })
        .map_err(ExpressionError::Invalid)?;

        let outline = Outline::of(&tree)?;
        Ok(Self(Arc::new(Parsed { text: text.to_owned(), tree, outline })))
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0.text
    }

    /// Finds misspelled names. An allowed name is a variable, or a field such as `event.data`.
    ///
    /// # Errors
    /// If the expression reads anything else.
    pub fn check_variables(&self, allowed: &[&str]) -> Result<(), ExpressionError> {
        for read in &self.0.outline.reads {
            // The shorter of the two paths must be a prefix of the other.
            let is_allowed =
                allowed.iter().any(|name| name.split('.').zip(&read.path).all(|(a, b)| a == b));
            if !is_allowed {
                let name = read.path.join(".");
                let allowed = allowed.join(", ");
                return Err(ExpressionError::Invalid(format!("{name} is unknown: use {allowed}")));
            }
        }
        Ok(())
    }

    /// Returns whether a condition holds.
    ///
    /// # Errors
    /// If a field is missing, has an unsuitable type or is too large, or the result is no boolean.
    pub fn evaluate(&self, variables: &[(&str, &Value)]) -> Result<bool, ExpressionError> {
        let result = self.resolve(variables)?;
        if let cel::Value::Bool(holds) = result {
            return Ok(holds);
        }
        let reason = format!("its result has the type {}, not bool", result.type_of());
        Err(ExpressionError::Failed(reason))
    }

    /// Returns the result as JSON. The keys of its objects are sorted.
    ///
    /// # Errors
    /// If a field is missing or has an unsuitable type, if a field or the result is too large, or
    /// if JSON cannot express the result.
    pub fn value(&self, variables: &[(&str, &Value)]) -> Result<Value, ExpressionError> {
        result::to_json(&self.resolve(variables)?, &mut 0)
    }

    fn resolve(&self, variables: &[(&str, &Value)]) -> Result<cel::Value, ExpressionError> {
        let mut read_bytes = 0;
        let mut loop_bytes = 0;
        let mut context = Context::with_env(Arc::clone(&ENV));
        for &(name, value) in variables {
            let mut paths = Vec::new();
            for read in self.0.outline.reads.iter().filter(|read| read.path[0] == name) {
                let path = &read.path[1..];
                let field = path.iter().try_fold(value, |parent, key| parent.get(key));
                let field_bytes = field.map_or(0, size_bytes);
                read_bytes += field_bytes;
                if read.is_in_loop {
                    loop_bytes += field_bytes;
                }
                check_limit(read_bytes, READ_BYTES_MAX, "bytes of data")?;
                check_limit(loop_bytes, LOOP_READ_BYTES_MAX, "bytes of other data inside a loop")?;
                paths.push(path);
            }
            context.add_variable_from_value(name, select(value, &paths));
        }

        catch_panic(|| match context.resolve(&self.0.tree) {
            Ok(result) => Ok(result),
            Err(ExecutionError::NoSuchKey(key)) => {
                Err(format!("there is no field {key:?}: test an optional field with has() first"))
            }
            Err(error) => Err(error.to_string()),
        })
        .map_err(ExpressionError::Failed)
    }
}

impl TryFrom<String> for Expression {
    type Error = ExpressionError;

    fn try_from(text: String) -> Result<Self, ExpressionError> {
        Self::parse(&text)
    }
}

impl Serialize for Expression {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl PartialEq for Expression {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for Expression {}

const fn check_limit(
    count: usize,
    limit: usize,
    unit: &'static str,
) -> Result<(), ExpressionError> {
    if count > limit { Err(ExpressionError::TooLarge { limit, unit }) } else { Ok(()) }
}

/// Calls `cel`, so that a panic in it fails only this expression.
fn catch_panic<T>(call: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call))
        .unwrap_or_else(|_| Err("the CEL library failed on it: write it differently".to_owned()))
        .map_err(|reason| reason.chars().take(REASON_CHARS_MAX).collect())
}

fn size_bytes(value: &Value) -> usize {
    let content_bytes = match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(size_bytes).sum(),
        Value::Object(fields) => {
            fields.iter().map(|(key, field)| key.len() + size_bytes(field)).sum()
        }
    };
    VALUE_BYTES + content_bytes
}

/// Converts the parts of `value` that the paths lead to. An empty path selects all of it.
fn select(value: &Value, paths: &[&[String]]) -> cel::Value {
    if paths.iter().any(|path| path.is_empty()) {
        return convert(value);
    }

    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => convert(value),
        // The expression selects a field, which strings and lists do not have. So only the type
        // matters, and an empty value saves the copy.
        Value::String(_) => "".into(),
        Value::Array(_) => Vec::<cel::Value>::new().into(),
        Value::Object(fields) => {
            let mut selected_fields = HashMap::new();
            for (key, field) in fields {
                let field_paths: Vec<&[String]> =
                    paths.iter().filter(|path| path[0] == *key).map(|path| &path[1..]).collect();
                if !field_paths.is_empty() {
                    selected_fields.insert(key.as_str(), select(field, &field_paths));
                }
            }
            selected_fields.into()
        }
    }
}

fn convert(value: &Value) -> cel::Value {
    match value {
        Value::Null => cel::Value::Null,
        Value::Bool(flag) => cel::Value::Bool(*flag),
        Value::Number(number) => {
            // Signed if possible, because CEL does not add the literal 1 to an unsigned number.
            if let Some(signed) = number.as_i64() {
                cel::Value::Int(signed)
            } else if let Some(unsigned) = number.as_u64() {
                cel::Value::UInt(unsigned)
            } else {
                cel::Value::Float(number.as_f64().unwrap_or(f64::NAN))
            }
        }
        Value::String(text) => text.as_str().into(),
        Value::Array(items) => items.iter().map(convert).collect::<Vec<_>>().into(),
        Value::Object(fields) => fields
            .iter()
            .map(|(key, field)| (key.as_str(), convert(field)))
            .collect::<HashMap<_, _>>()
            .into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn result(text: &str) -> Result<bool, ExpressionError> {
        let expression = Expression::parse(text)?;
        expression.check_variables(&["it"])?;
        let it = json!({
            "n": 3, "price": 2.5, "name": "ana", "none": null, "a-b": {"c": [{"d": 1}, {"d": 5}]},
            "many": vec![0; 1_001], "large": "x".repeat(READ_BYTES_MAX),
        });
        expression.evaluate(&[("it", &it)])
    }

    #[test]
    fn expressions_read_json() {
        for text in [
            "it.n + 1 == 4 && it.n == 3.0 && it.price > 2 && it.n > 2.5",
            "it.name.startsWith('a') && it.name in ['ana', 'bo'] && size(it.name) == 3",
            "has(it.name) && !has(it.other) && it.none == null && type(it.n) == int",
            "it['a-b'].c.exists(x, x.d > it.n) && it['a-b'].c[0].d == 1 && 'c' in it['a-b']",
            "size(it['a-b'].c.filter(x, x.d > 1)) == 1",
            &["it.n == 3"; 30].join(" && "),
        ] {
            assert_eq!(result(text), Ok(true), "{text}");
            assert_eq!(result(&format!("!({text})")), Ok(false), "{text}");
        }
    }

    #[test]
    fn a_value_is_json_with_sorted_keys_or_an_error() {
        let it = json!({"id": 7, "lines": [{"sku": "a"}], "large": ["x".repeat(200 << 10)]});
        let value = |text| Expression::parse(text).unwrap().value(&[("it", &it)]);

        for (text, expected) in [
            ("'order-' + string(it.id)", r#""order-7""#),
            ("it.lines.map(line, line.sku)", r#"["a"]"#),
            ("{'c': null, 'b': 2.5, 'a': it.lines}", r#"{"a":[{"sku":"a"}],"b":2.5,"c":null}"#),
        ] {
            assert_eq!(value(text).unwrap().to_string(), expected);
        }
        for (text, cause) in [
            ("{1: 2}", "no string"),
            ("[b'a']", "JSON cannot express"),
            ("1.0 / 0.0", "not finite"),
            ("it.large.map(x, [x, x, x])", "bytes in its result"),
        ] {
            let error = value(text).expect_err(text).to_string();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn each_error_names_its_cause() {
        for (text, cause) in [
            ("", "invalid expression"),
            ("it.n = 3", "at character 6"),
            ("ti.n == 3", "ti.n is unknown"),
            ("it.name.matches('a')", "function matches"),
            ("[1].all(x, [2].all(y, x < y))", "loop"),
            ("[1].map(x, x + x).all(y, y > 0)", "loop"),
            (&format!("{:?} == []", [0; NODES_MAX]), "200 terms"),
            (&" ".repeat(TEXT_BYTES_MAX + 1), "4096 bytes"),
            (&"true ? 1 : ".repeat(QUESTION_MARKS_MAX + 1), "64 question marks"),
            ("it.other > 1", "no field \"other\""),
            ("it.n", "not bool"),
            ("it.name > 1", "cannot be evaluated"),
            ("it.large == ''", "bytes of data"),
            ("[1].all(x, x in it.many)", "inside a loop"),
            ("it.many.all(x, x == 0)", "1000"),
        ] {
            let error = result(text).expect_err(text).to_string();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn no_nesting_needs_more_than_half_of_the_stack_of_a_thread() {
        let prefixes = ["(", "[", "{1:", "int(", "-", "!", "-!", "1+(", "true?1:", "a{b:", "it["];
        let suffixes =
            ["", ")", "]", "}", "+1", "in-1", ".a", "[0]", ".size()", "||true", ".all(x,x)"];
        let run = move || {
            for (before, after) in
                prefixes.iter().chain(&[""]).flat_map(|a| suffixes.map(|b| (a, b)))
            {
                let most = (TEXT_BYTES_MAX - 1) / (before.len() + after.len()).max(1);
                for depth in
                    [usize::from(DEPTH_MAX) - 1, PUNCTUATION_MAX / 3, PUNCTUATION_MAX, most]
                {
                    let text = format!("{}1{}", before.repeat(depth), after.repeat(depth));
                    let outcome = Expression::parse(&text).and_then(|it| it.evaluate(&[]));
                    assert!(!format!("{outcome:?}").contains("library failed"), "{text}");
                }
            }
        };
        std::thread::Builder::new().stack_size(1 << 20).spawn(run).unwrap().join().unwrap();
    }
}

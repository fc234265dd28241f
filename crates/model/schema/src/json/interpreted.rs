//! The keywords through which `jsonschema` applies a [`Pattern`].
//!
//! A custom keyword cannot apply subschemas, and sees a member of an object without its name. So
//! `patternProperties` takes two keywords: one notes the names of an object's members by the
//! addresses of their values, and the other is the condition of an `if` under
//! `additionalProperties`.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ptr;
use std::sync::Arc;

use jsonschema::{Keyword, ValidationError};
use serde_json::Value;

use super::meter;
use super::pattern::Pattern;

thread_local! {
    static NAMES: RefCell<HashMap<*const Value, String>> = RefCell::default();
}

/// Like [`meter::run`], and then releases the names.
pub(super) fn run<T>(steps: &mut usize, validation: impl FnOnce() -> T) -> Option<T> {
    let result = meter::run(steps, validation);
    NAMES.take();
    result
}

pub(super) enum Condition {
    /// The value matches, or is not a string.
    Text(Arc<Pattern>),
    /// Always holds, and notes the names of the value's members.
    NoteNames,
    /// The noted name of the value matches.
    Name(Arc<Pattern>),
}

impl<'i> Keyword<'i> for Condition {
    fn validate(&self, _: &'i Value) -> Result<(), ValidationError<'i>> {
        // This keyword appears only in the condition of an `if`, for which `jsonschema` calls
        // `is_valid` and never `validate`.
        Ok(())
    }

    fn is_valid(&self, value: &'i Value) -> bool {
        NAMES.with_borrow_mut(|names| match self {
            Self::Text(pattern) => value.as_str().is_none_or(|text| pattern.is_match(text)),
            Self::NoteNames => {
                for (name, member) in value.as_object().into_iter().flatten() {
                    names.insert(ptr::from_ref(member), name.clone());
                }
                true
            }
            Self::Name(pattern) => {
                names.get(&ptr::from_ref(value)).is_some_and(|name| pattern.is_match(name))
            }
        })
    }
}

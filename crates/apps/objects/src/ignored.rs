//! Warnings about the files in a location that cannot be used.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// Bounds the memory and the output, because any writer of the location can add files.
const NAMED_MAX: usize = 1_000;

/// Names each file once, however often it is listed.
pub(crate) struct Ignored {
    warn: Box<dyn Fn(&str) + Send + Sync>,
    urls: Mutex<BTreeSet<String>>,
}

impl Ignored {
    pub(crate) fn new(warn: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { warn: Box::new(warn), urls: Mutex::default() }
    }

    pub(crate) fn report(&self, url: &str, why: &str) {
        let mut urls = self.urls.lock().unwrap_or_else(PoisonError::into_inner);
        if urls.len() > NAMED_MAX || !urls.insert(url.to_owned()) {
            return;
        }

        if urls.len() > NAMED_MAX {
            (self.warn)(&format!("ignoring more files than these {NAMED_MAX}"));
        } else {
            // A name must not control the terminal.
            (self.warn)(&format!("ignoring {}: {why}", url.escape_debug()));
        }
    }
}

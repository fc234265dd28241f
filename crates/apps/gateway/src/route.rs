//! Routes as a table, which tests can walk.

use axum::http::{Method, StatusCode};
use percent_encoding::percent_decode_str;

use crate::problem::{Problem, Result};

/// A method, a path in which up to three segments may be `{NAME}`, and a handler.
pub type Route<H> = (&'static str, &'static str, H);

/// The handler for a request, and the decoded values of its variable segments.
pub(crate) fn find<'r, H>(
    routes: &'r [Route<H>],
    method: &Method,
    path: &str,
) -> Result<(&'r H, [String; 3])> {
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    let mut allowed_methods = Vec::new();
    for (route_method, pattern, handler) in routes {
        let Some(names) = match_path(pattern, path) else { continue };
        if *route_method == method {
            // The path and the query may contain event data, so they are never logged.
            tracing::debug!(method, route = pattern, "HTTP request");
            let [Ok(first), Ok(second), Ok(third)] =
                names.map(|it| percent_decode_str(it).decode_utf8())
            else {
                return Err(Problem::invalid("path", "a name must be UTF-8"));
            };
            return Ok((handler, [first, second, third].map(String::from)));
        }
        allowed_methods.push(*route_method);
    }

    if allowed_methods.is_empty() {
        let why =
            "nothing is here: the console starts at /, and /v1/openapi.yaml describes the API";
        return Err(Problem::invalid("path", why).status(StatusCode::NOT_FOUND));
    }
    let problem = Problem::invalid("method", format_args!("use {}", allowed_methods.join(" or ")));
    Err(problem.status(StatusCode::METHOD_NOT_ALLOWED).with("allow", allowed_methods.join(", ")))
}

/// The variable segments of a path that has this pattern. The unused ones are empty.
fn match_path<'p>(pattern: &str, path: &'p str) -> Option<[&'p str; 3]> {
    let mut names = [""; 3];
    let mut segments = path.split('/');
    let mut free_slots = names.iter_mut();

    for expected in pattern.split('/') {
        let segment = segments.next()?;
        if expected.starts_with('{') && !segment.is_empty() {
            *free_slots.next()? = segment;
        } else if expected != segment {
            return None;
        }
    }

    if segments.next().is_some() {
        return None;
    }
    Some(names)
}

//! Routes as a table, which tests can walk.

use axum::http::{Method, StatusCode};
use percent_encoding::percent_decode_str;

use crate::problem::{Problem, Result};

/// A method, a path in which one segment may be `{NAME}`, and a handler.
pub type Route<H> = (&'static str, &'static str, H);

/// The handler for a request, and the decoded value of its variable segment.
pub(crate) fn find<'r, H>(
    routes: &'r [Route<H>],
    method: &Method,
    path: &str,
) -> Result<(&'r H, String)> {
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    let mut allowed = Vec::new();
    for (own, pattern, handler) in routes {
        let Some(name) = matched(pattern, path) else { continue };
        if *own == method {
            // The path and the query may contain event data, so they are never logged.
            tracing::debug!(method, route = pattern, "HTTP request");
            let name = percent_decode_str(name).decode_utf8();
            return Ok((
                handler,
                name.map_err(|_| Problem::invalid("path", "a name must be UTF-8"))?.into_owned(),
            ));
        }
        allowed.push(*own);
    }
    if allowed.is_empty() {
        let why =
            "nothing is here: the console starts at /, and /v1/openapi.yaml describes the API";
        return Err(Problem::invalid("path", why).status(StatusCode::NOT_FOUND));
    }
    let problem = Problem::invalid("method", format_args!("use {}", allowed.join(" or ")));
    Err(problem.status(StatusCode::METHOD_NOT_ALLOWED).with("allow", allowed.join(", ")))
}

fn matched<'p>(pattern: &str, path: &'p str) -> Option<&'p str> {
    let Some((before, rest)) = pattern.split_once('{') else {
        return (pattern == path).then_some("");
    };
    let name = path.strip_prefix(before)?.strip_suffix(rest.split_once('}')?.1)?;
    (!name.is_empty() && !name.contains('/')).then_some(name)
}

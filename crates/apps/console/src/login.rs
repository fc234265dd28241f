//! Logins. The cookie holds only a browser token, so it is small and valid at every node.

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::{COOKIE, SET_COOKIE};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use maud::html;
use quipu_client::{Error, ErrorCode, Secret};
use quipu_gateway::{Exchange, Logins, Problem, Query, Result};

use crate::oidc::{Attempt, Provider};
use crate::parts::{self, Tone};
use crate::url::Url;
use crate::{Console, layout, routes};

#[derive(Clone, Copy)]
struct Cookie {
    purpose: &'static str,
    lifetime_seconds: u32,
}

const SESSION: Cookie = Cookie { purpose: "session", lifetime_seconds: 12 * 3_600 };
const ATTEMPT: Cookie = Cookie { purpose: "login", lifetime_seconds: 600 };
/// Maximum length of the path to which the browser returns after a login. A longer path would not
/// fit into a cookie.
const RETURN_BYTES_MAX: usize = 2_500;

fn is_secure(console: &Console, exchange: &Exchange) -> bool {
    exchange.is_encrypted() || console.url.origin.starts_with("https:")
}

fn cookie_name(console: &Console, exchange: &Exchange, cookie: Cookie) -> String {
    let prefix = if is_secure(console, exchange) { "__Host-" } else { "" };
    format!("{prefix}quipu-{}-{}", cookie.purpose, console.cluster_id)
}

fn read_cookie<'e>(console: &Console, exchange: &'e Exchange, cookie: Cookie) -> Option<&'e str> {
    let name = cookie_name(console, exchange, cookie);
    // Other programs on this host may have set cookies that are not text.
    let mut pairs = exchange
        .head
        .headers
        .get_all(COOKIE)
        .iter()
        .flat_map(|header| header.as_bytes().split(|byte| *byte == b';'));
    pairs.find_map(|pair| str::from_utf8(pair).ok()?.trim().strip_prefix(&name)?.strip_prefix('='))
}

/// Sets a cookie. An empty value deletes it.
fn set_cookie(
    console: &Console,
    exchange: &Exchange,
    cookie: Cookie,
    value: &str,
    response: Response,
) -> Response {
    let name = cookie_name(console, exchange, cookie);
    let seconds = if value.is_empty() { 0 } else { cookie.lifetime_seconds };
    let secure = if is_secure(console, exchange) { "; Secure" } else { "" };
    let header =
        format!("{name}={value}; Max-Age={seconds}; Path=/; HttpOnly; SameSite=Lax{secure}");
    (AppendHeaders([(SET_COOKIE, header)]), response).into_response()
}

fn delete_cookie(
    console: &Console,
    exchange: &Exchange,
    cookie: Cookie,
    response: Response,
) -> Response {
    set_cookie(console, exchange, cookie, "", response)
}

pub(crate) fn token<'e>(console: &Console, exchange: &'e Exchange) -> Option<&'e str> {
    read_cookie(console, exchange, SESSION)
}

/// Accepts only a page of the console, so that a login cannot lead to another site.
pub(crate) fn return_path(given: Option<String>) -> Result<String> {
    let given = given.unwrap_or_else(|| "/".to_owned());
    let path = given.split('?').next().unwrap_or_default();
    let is_route = routes().any(|(_, pattern)| matches_pattern(path, pattern));

    let is_plain = given.len() <= RETURN_BYTES_MAX
        && given.bytes().all(|it| it.is_ascii_graphic() && it != b'\\');
    if !is_route || !is_plain {
        return Err(Problem::invalid("next", "it is not a page of the console"));
    }
    Ok(given)
}

/// Whether a path has the segments of a route, in which `{NAME}` stands for any segment.
fn matches_pattern(path: &str, pattern: &str) -> bool {
    if path.split('/').count() != pattern.split('/').count() {
        return false;
    }
    path.split('/').zip(pattern.split('/')).all(|(segment, expected)| {
        segment == expected || (expected.starts_with('{') && !segment.is_empty())
    })
}

/// The form in place of a page.
pub(crate) fn required(console: &Console, exchange: &Exchange, problem: &Problem) -> Response {
    let query = exchange.head.uri.query().map(|it| format!("?{it}")).unwrap_or_default();
    let next =
        return_path(Some(format!("{}{query}", exchange.path))).unwrap_or_else(|_| "/".to_owned());
    // A browser without a token has done nothing wrong, and sees no error.
    let problem = if token(console, exchange).is_some() { Some(problem) } else { None };
    let response =
        (StatusCode::UNAUTHORIZED, form(console, exchange, &next, problem)).into_response();

    // If logins are optional, delete the rejected cookie, so that the browser can continue
    // anonymously. If they are required, the next login replaces the cookie.
    if exchange.logins == Logins::Optional {
        delete_cookie(console, exchange, SESSION, response)
    } else {
        response
    }
}

pub(crate) fn form(
    console: &Console,
    exchange: &Exchange,
    next: &str,
    problem: Option<&Problem>,
) -> Response {
    if exchange.logins == Logins::Ignored {
        return console.redirect("/");
    }

    let body = html! {
        @if let Some(problem) = problem { (parts::problem(problem)) }
        @if exchange.is_private {
            @if console.provider.is_some() {
                // A link, because the policy `form-action` would block the redirect of a form.
                a.button.primary
                    href=(Url::new(&public_url(console, "/login/provider")).with("next", next))
                {
                    "Log in with your company account"
                }
                p.or { "or" }
            }
            form method="post" action="/login" {
                input type="hidden" name="next" value=(next);
                label {
                    "Token"
                    input type="password" name="token" required autocomplete="off" autofocus;
                }
                p.muted {
                    "Paste an API token, a JWT, or the output of "
                    code { "quipu access login" }
                    "."
                }
                button.button.primary[console.provider.is_none()] { "Log in" }
            }
        } @else {
            (Tone::Warning.notice(
                "This connection is not encrypted. Open the console with https:// to log in.",
            ))
        }
    };
    console.html(
        problem.map_or(StatusCode::OK, |it| it.status),
        layout::standalone_page(&console.badge, "Log in", &body),
    )
}

pub(crate) async fn with_token(
    console: &Console,
    exchange: &Exchange,
    body: Body,
) -> Result<Response> {
    let fields = Query::parse(&String::from_utf8_lossy(&exchange.read(body).await?));
    let next = return_path(fields.one("next")?)?;
    let token = fields.one::<String>("token")?.unwrap_or_default();
    Ok(match browser_token(exchange, token.trim()).await {
        Ok(token) => {
            set_cookie(console, exchange, SESSION, token.expose(), console.redirect(&next))
        }
        Err(problem) => form(console, exchange, &next, Some(&problem)),
    })
}

/// Exchanges `token` for a browser token. If it already is one, the node rejects the exchange, and
/// `token` is returned unchanged.
async fn browser_token(exchange: &Exchange, token: &str) -> Result<Secret> {
    let problem = match exchange.browser_token(token).await {
        Err(problem) if problem.code == ErrorCode::InvalidAccess => problem,
        exchanged => return exchanged,
    };

    let session = exchange.authenticate(Some(token)).await?;
    let id = session.identity.token_id.as_deref();
    let tokens = session.client.admin().list_tokens().await?;
    let is_for_browser = tokens.iter().any(|it| Some(it.id.as_str()) == id && it.parent.is_some());
    if is_for_browser { Ok(Secret::new(token)) } else { Err(problem) }
}

async fn revoke_token(console: &Console, exchange: &Exchange) -> Result<()> {
    let Some(token) = token(console, exchange) else { return Ok(()) };
    let session = exchange.authenticate(Some(token)).await?;
    exchange.log_out();

    let Some(id) = &session.identity.token_id else {
        let why = "the session does not use a browser token".to_owned();
        return Err(Error::local(ErrorCode::InvalidAccess, why).into());
    };
    Ok(session.client.admin().revoke_token(id).await?)
}

pub(crate) async fn log_out(console: &Console, exchange: &Exchange) -> Result<Response> {
    let response = match revoke_token(console, exchange).await {
        Err(mut problem) if problem.status != StatusCode::UNAUTHORIZED => {
            problem.detail = format!(
                "this browser is logged out, but its token could not be revoked: {}",
                problem.detail
            );
            form(console, exchange, "/", Some(&problem))
        }
        // A token that is no longer accepted needs no revocation.
        _ => console.redirect("/login"),
    };
    Ok(delete_cookie(console, exchange, SESSION, response))
}

fn public_url(console: &Console, path: &str) -> String {
    format!("{}{}{path}", console.url.origin, console.url.path)
}

fn provider(console: &Console) -> Result<&Provider> {
    console.provider.as_ref().ok_or_else(|| {
        Problem::invalid("path", "this node has no console.oidc-issuer: log in with a token")
    })
}

pub(crate) async fn to_provider(console: &Console, exchange: &Exchange) -> Result<Response> {
    let attempt = Attempt::new(return_path(exchange.query.one("next")?)?);
    let _permit = exchange.acquire_login_permit().await?;
    let url = provider(console)?
        .authorization_url(&attempt, &public_url(console, "/login/callback"))
        .await?;
    let response = Redirect::to(&url.to_string()).into_response();
    Ok(set_cookie(console, exchange, ATTEMPT, &attempt.to_cookie(), response))
}

pub(crate) async fn from_provider(console: &Console, exchange: &Exchange) -> Result<Response> {
    let attempt = Attempt::resume(read_cookie(console, exchange, ATTEMPT), &exchange.query)?;
    let next = return_path(Some(attempt.next.clone()))?;

    let permit = exchange.acquire_login_permit().await?;
    let id_token = provider(console)?
        .redeem(&attempt, &exchange.query, &public_url(console, "/login/callback"))
        .await?;
    drop(permit);

    let token = exchange.browser_token(id_token.expose()).await?;
    let response = set_cookie(console, exchange, SESSION, token.expose(), console.redirect(&next));
    Ok(delete_cookie(console, exchange, ATTEMPT, response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_returns_only_to_a_page_of_the_console() {
        for path in ["/", "/topics/fees?q=a%2Fb", "/?a=//b"] {
            assert!(return_path(Some(path.into())).is_ok(), "{path}");
        }
        for path in [
            "",
            "//evil.example",
            "https://evil.example/",
            "/topics/..\\\\evil.example",
            "/v1",
            "/topics?\r\na",
            "/logout",
        ] {
            assert!(return_path(Some(path.into())).is_err(), "{path}");
        }
    }
}

//! Finds the page of a request, and turns its result into a response.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::future::LocalBoxFuture;
use quipu_client::ErrorCode;
use quipu_gateway::{Exchange, Problem, Query, Result, Route};

use crate::changes::queues::records::{Verb, revise};
use crate::viewer::{Reply, Viewer};
use crate::{Console, actions, assets, changes, layout, login, pages, parts, secrets};

/// How long a page may take. A change is never cut short.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);

type Handler = for<'v> fn(&'v Viewer) -> LocalBoxFuture<'v, Result<Reply>>;

const PAGES: &[(&str, Handler)] = &[
    ("/", |it| Box::pin(pages::overview::page(it))),
    ("/findings", |it| Box::pin(pages::findings::part(it))),
    ("/search", |it| Box::pin(pages::search::page(it))),
    ("/topics", |it| Box::pin(pages::topics::page(it))),
    ("/topics/{topic}", |it| Box::pin(pages::records::page(it))),
    ("/topics/{topic}/rows", |it| Box::pin(pages::records::rows(it))),
    ("/topics/{topic}/download", |it| Box::pin(pages::download::records(it))),
    ("/topics/{topic}/volume", |it| Box::pin(pages::volume::part(it))),
    ("/topics/{topic}/figures", |it| Box::pin(pages::topic::figures(it))),
    ("/topics/{topic}/groups", |it| Box::pin(pages::topic::groups(it))),
    ("/topics/{topic}/queues", |it| Box::pin(pages::topic::queues(it))),
    ("/topics/{topic}/partitions", |it| Box::pin(pages::topic::partitions(it))),
    ("/topics/{topic}/settings", |it| Box::pin(pages::topic::settings(it))),
    ("/record", |it| Box::pin(pages::record::page(it))),
    ("/record/value", |it| Box::pin(pages::record::download(it))),
    ("/groups", |it| Box::pin(pages::groups::page(it))),
    ("/groups/{group}", |it| Box::pin(pages::group::page(it))),
    ("/transactions", |it| Box::pin(pages::transactions::page(it))),
    ("/queues", |it| Box::pin(pages::queues::list(it))),
    ("/queues/{queue}", |it| Box::pin(pages::queues::page(it))),
    ("/queues/{queue}/records", |it| Box::pin(pages::queues::records::page(it))),
    ("/dead-letters", |it| Box::pin(pages::dead_letters::page(it))),
    ("/dead-letters/{topic}", |it| Box::pin(pages::dead_letters::page(it))),
    ("/stores", |it| Box::pin(pages::stores::list(it))),
    ("/stores/{store}", |it| Box::pin(pages::stores::store(it))),
    ("/stores/{store}/stream", |it| Box::pin(pages::stores::stream(it))),
    ("/flow-counts", |it| Box::pin(pages::flows::counts::part(it))),
    ("/flows", |it| Box::pin(pages::flows::list(it))),
    ("/flows/{flow}", |it| Box::pin(pages::flows::page(it))),
    ("/flows/{flow}/instance", |it| Box::pin(pages::instance::page(it))),
    ("/schedules", |it| Box::pin(pages::schedules::page(it))),
    ("/schemas", |it| Box::pin(pages::schemas::list(it))),
    ("/schemas/{subject}", |it| Box::pin(pages::schemas::subject(it))),
    ("/nodes", |it| Box::pin(pages::nodes::page(it))),
    ("/audit", |it| Box::pin(pages::audit::page(it))),
    ("/topics/{topic}/history", |it| Box::pin(pages::audit::history::topic(it))),
    ("/groups/{group}/history", |it| Box::pin(pages::audit::history::group(it))),
    ("/queues/{queue}/history", |it| Box::pin(pages::audit::history::queue(it))),
    ("/flows/{flow}/history", |it| Box::pin(pages::instance::history::page(it))),
    ("/access", |it| Box::pin(pages::access::users::list(it))),
    ("/access/user", |it| Box::pin(pages::access::users::page(it))),
    ("/access/roles", |it| Box::pin(pages::access::roles::list(it))),
    ("/access/role", |it| Box::pin(pages::access::roles::page(it))),
    ("/access/tokens", |it| Box::pin(pages::access::tokens::list(it))),
    ("/access/quotas", |it| Box::pin(pages::access::quotas::list(it))),
    ("/access/denials", |it| Box::pin(pages::access::verdicts::denials(it))),
    ("/access/test", |it| Box::pin(pages::access::verdicts::test(it))),
    ("/topics/{topic}/access", |it| Box::pin(pages::access::verdicts::topic(it))),
    ("/trace", |it| Box::pin(pages::trace::page(it))),
    ("/map", |it| Box::pin(pages::map::page(it))),
];

/// The routes of changes. GET shows the form or the preview, and POST submits it.
const CHANGES: &[(&str, Handler)] = &[
    ("/access/disable", |it| Box::pin(changes::access::disable(it))),
    ("/access/revoke", |it| Box::pin(changes::access::revoke(it))),
    ("/create-topic", |it| Box::pin(changes::topics::create(it))),
    ("/topics/{topic}/alter", |it| Box::pin(changes::topic_settings::alter(it))),
    ("/topics/{topic}/add-partitions", |it| Box::pin(changes::partitions::add(it))),
    ("/topics/{topic}/trim", |it| Box::pin(changes::partitions::trim(it))),
    ("/topics/{topic}/delete", |it| Box::pin(changes::topics::delete(it))),
    ("/topics/{topic}/publish", |it| Box::pin(changes::publish::publish(it))),
    ("/topics/{topic}/replay", |it| Box::pin(changes::replay::replay(it))),
    ("/groups/{group}/reset", |it| Box::pin(changes::groups::reset(it))),
    ("/groups/{group}/delete", |it| Box::pin(changes::groups::delete(it))),
    ("/transactions/{id}/abort", |it| Box::pin(changes::transactions::abort(it))),
    ("/topics/{topic}/create-queue", |it| Box::pin(changes::queues::settings::create(it))),
    ("/queues/{queue}/set", |it| Box::pin(changes::queues::settings::set(it))),
    ("/queues/{queue}/run", |it| Box::pin(revise(it, Verb::Run))),
    ("/queues/{queue}/drop", |it| Box::pin(revise(it, Verb::Drop))),
    ("/queues/{queue}/dead-letter", |it| Box::pin(revise(it, Verb::DeadLetter))),
    ("/queues/{queue}/cancel", |it| Box::pin(revise(it, Verb::Cancel))),
    ("/queues/{queue}/purge", |it| Box::pin(changes::queues::purge::purge(it))),
    ("/queues/{queue}/reset", |it| Box::pin(changes::queues::reset(it))),
    ("/queues/{queue}/delete", |it| Box::pin(changes::queues::delete(it))),
    ("/dead-letters/{topic}/redrive", |it| Box::pin(changes::dead_letters::redrive(it))),
    ("/dead-letters/{topic}/edit", |it| Box::pin(changes::dead_letters::edit::edit(it))),
    ("/dead-letters/{topic}/discard", |it| Box::pin(changes::dead_letters::discard(it))),
    ("/flows/{flow}/start", |it| Box::pin(changes::flows::start::start(it))),
    ("/flows/{flow}/send", |it| Box::pin(changes::flows::send(it))),
    ("/flows/{flow}/send-all", |it| Box::pin(changes::flows::bulk::send(it))),
    ("/schemas/{subject}/compatibility", |it| Box::pin(changes::compatibility::set(it))),
    ("/register-schema", |it| Box::pin(changes::schemas::register(it))),
];

struct Endpoint {
    handler: Handler,
    is_change: bool,
}

static ROUTES: LazyLock<Vec<Route<Endpoint>>> = LazyLock::new(|| {
    let mut routes = Vec::new();
    for &(path, handler) in PAGES {
        routes.push(("GET", path, Endpoint { handler, is_change: false }));
    }
    for method in ["GET", "POST"] {
        for &(path, handler) in CHANGES {
            routes.push((method, path, Endpoint { handler, is_change: true }));
        }
    }
    routes
});

/// The method and the path of every route that needs a login.
pub fn routes() -> impl Iterator<Item = (&'static str, &'static str)> {
    ROUTES.iter().map(|(method, path, _)| (*method, *path))
}

pub(crate) async fn respond(
    console: Arc<Console>,
    exchange: Arc<Exchange>,
    body: Body,
) -> Response {
    let result = match (&exchange.head.method, exchange.path.as_str()) {
        (&Method::GET, path) if path.starts_with("/assets/") => Ok(assets::respond(path)),
        (&Method::GET, "/login") => Ok(login::form(&console, &exchange, "/", None)),
        (&Method::POST, "/login") => login::with_token(&console, &exchange, body).await,
        (&Method::GET, "/login/provider") => login::to_provider(&console, &exchange).await,
        (&Method::GET, "/login/callback") => login::from_provider(&console, &exchange).await,
        (&Method::POST, "/logout") => login::log_out(&console, &exchange).await,
        _ => page(&console, &exchange, body).await,
    };

    result.unwrap_or_else(|problem| {
        if exchange.path.starts_with("/login") {
            login::form(&console, &exchange, "/", Some(&problem))
        } else if problem.status == StatusCode::UNAUTHORIZED {
            login::required(&console, &exchange, &problem)
        } else {
            let page = layout::standalone_page(&console.badge, "Error", &parts::problem(&problem));
            console.html(problem.status, page)
        }
    })
}

async fn page(console: &Arc<Console>, exchange: &Arc<Exchange>, body: Body) -> Result<Response> {
    // This precedes the login, whose form repeats the address.
    if exchange.is_safe()
        && let Some(query) = exchange.head.uri.query().and_then(secrets::cleaned)
    {
        let path = login::return_path(Some(exchange.path.clone()))?;
        return Ok(console.redirect(&format!("{path}?{query}")));
    }

    let session = exchange.authenticate(login::token(console, exchange)).await?;
    let console = Arc::clone(console);
    let exchange = Arc::clone(exchange);
    let body = exchange.read(body).await?;
    let job_session = Arc::clone(&session);
    let is_post = !exchange.is_safe();

    let rendering = session.run(move || {
        Box::pin(async move {
            let query = if is_post {
                Query::parse(&String::from_utf8_lossy(&body))
            } else {
                exchange.query.clone()
            };
            let mut viewer = Viewer {
                admin: job_session.client.admin(),
                session: job_session,
                path: exchange.path.clone(),
                // `handle` sets the name once it has found the route. The viewer is built before
                // that, because the page for an unknown path needs one too.
                name: String::new(),
                query,
                is_post,
                is_read_only: console.is_read_only,
                is_dev: console.is_dev,
                badge: console.badge.clone(),
            };

            let reply = handle(&exchange, &mut viewer).await;
            render(&console, &viewer, reply).await
        })
    });
    rendering.await
}

async fn handle(exchange: &Exchange, viewer: &mut Viewer) -> Result<Reply> {
    let (Endpoint { handler, is_change }, name) = exchange.route(&ROUTES)?;
    viewer.name = name;
    if *is_change && viewer.is_read_only {
        let detail = "this console is read-only (console.read-only): use the quipu command";
        return Err(Problem::new(ErrorCode::Denied, detail));
    }

    let viewer = &*viewer;
    let handling = async {
        if *is_change {
            actions::check(viewer).await?;
        }
        handler(viewer).await
    };
    if viewer.is_post {
        return handling.await;
    }
    tokio::time::timeout(PAGE_TIMEOUT, handling).await.unwrap_or_else(|_| {
        Err(Problem::new(
            ErrorCode::DeadlineExceeded,
            format!("the cluster did not respond within {PAGE_TIMEOUT:?}"),
        ))
    })
}

async fn render(console: &Console, viewer: &Viewer, reply: Result<Reply>) -> Result<Response> {
    let page = match reply {
        Ok(Reply::Page(page)) => page,
        Ok(Reply::Part(part)) => return Ok(console.html(StatusCode::OK, part)),
        Ok(Reply::Redirect(url)) => return Ok(console.redirect(&url.to_string())),
        Ok(Reply::Download(name, body)) => {
            let disposition = format!("attachment; filename=\"{name}\"");
            let headers =
                [(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, &disposition)];
            return Ok((headers, body).into_response());
        }
        Err(problem) if problem.status == StatusCode::UNAUTHORIZED => return Err(problem),
        Err(problem) => layout::failure(&problem),
    };
    Ok(console.html(page.status, layout::page(console, viewer, &page).await))
}

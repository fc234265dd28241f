//! The web console: pages that the node renders, with one style sheet and one script.
//!
//! - Must not know: the broker, or how a request reaches it. `quipu-gateway` serves the port.
//! - Invariants: every call has the viewer's rights; the URL holds the whole state of a page; a GET
//!   changes nothing in the cluster; `maud` escapes all text, and only the icons are raw markup.
//! - Source: `docs/how-to/console.md`, `docs/adr/2026-12-29-http-and-console.md`.
//! - Start reading at `routes.rs`, then `parts.rs`, from which every page is built.

mod actions;
mod assets;
mod badge;
mod changes;
mod chart;
mod history;
mod layout;
mod letters;
mod login;
mod oidc;
mod pages;
mod parts;
mod picks;
mod routes;
mod secrets;
mod selection;
mod shown;
mod unsettled;
mod url;
mod viewer;

use std::sync::Arc;

use quipu_gateway::{Pages, PublicUrl};

pub use badge::Badge;
pub use oidc::Provider;
pub use routes::routes;

/// The settings of the console.
pub struct Console {
    pub url: PublicUrl,
    /// Part of the cookie's name, because browsers send the cookies of a host to all its ports.
    pub cluster_id: String,
    pub badge: Badge,
    /// Whether this is `quipu dev`, and only its own machine can reach it.
    pub is_private_dev: bool,
    pub is_read_only: bool,
    /// Whether the node is that of `quipu dev`.
    pub is_dev: bool,
    pub provider: Option<Provider>,
}

impl Console {
    pub fn into_pages(self) -> Pages {
        let console = Arc::new(self);
        Box::new(move |exchange, body| {
            Box::pin(routes::respond(Arc::clone(&console), exchange, body))
        })
    }
}

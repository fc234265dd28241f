//! The files in `assets/`, which the binary contains. `assets/LICENSES.txt` names their sources.

use std::hash::{DefaultHasher, Hasher};
use std::sync::LazyLock;

use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use maud::{Html, html};

/// The name, the media type and the content of each file.
const FILES: [(&str, &str, &[u8]); 6] = [
    ("console.css", "text/css", include_bytes!("../assets/console.css")),
    ("console.js", "text/javascript", include_bytes!("../assets/console.js")),
    ("idiomorph.js", "text/javascript", include_bytes!("../assets/idiomorph.min.js")),
    ("inter.woff2", "font/woff2", include_bytes!("../assets/inter.woff2")),
    ("logo.svg", "image/svg+xml", include_bytes!("../assets/logo.svg")),
    ("LICENSES.txt", "text/plain; charset=utf-8", include_bytes!("../assets/LICENSES.txt")),
];

/// The path of the files. It changes with their content, so browsers can cache them forever.
static FOLDER: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    for (_, _, bytes) in &FILES {
        hasher.write(bytes);
    }
    format!("/assets/{:x}", hasher.finish())
});

pub(crate) fn url(name: &str) -> String {
    format!("{}/{name}", *FOLDER)
}

pub(crate) fn respond(path: &str) -> Response {
    let (folder, name) = path.rsplit_once('/').unwrap_or_default();
    let Some((_, media_type, bytes)) = FILES.into_iter().find(|(file, ..)| *file == name) else {
        return StatusCode::NOT_FOUND.into_response();
    };

    // During an upgrade, a page from a node with another release may request that release's folder.
    // Serve our file, but do not let the browser cache it under that path.
    let cache = if folder == *FOLDER { "max-age=31536000, immutable" } else { "no-store" };
    ([(CONTENT_TYPE, media_type), (CACHE_CONTROL, cache)], bytes).into_response()
}

pub(crate) fn icon(name: &str) -> Html {
    let shapes = include_str!("../assets/icons.txt")
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    html! {
        svg.icon viewBox="0 0 24 24" aria-hidden="true" {
            (Html::from_already_escaped_const(shapes.expect("the icon is in icons.txt")))
        }
    }
}

//! The console's files, embedded in the binary. They contain no data, so they need no token.

use axum::http::Uri;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::{IntoResponse, Redirect, Response};

/// With Trusted Types required and no policy allowed, the browser refuses to parse any string as markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($kind:literal: $($name:literal)*;)*) => {
        /// The content type and text at a path.
        fn find(path: &str) -> Option<(&'static str, &'static str)> {
            match path {
                "/ui" => Some(("text/html; charset=utf-8", include_str!("../../../ui/index.html"))),
                $($(concat!("/ui/", $name) => Some(($kind, include_str!(concat!("../../../ui/", $name)))),)*)*
                _ => None,
            }
        }
    };
}

files! {
    "image/svg+xml": "icon.svg";
    "text/css; charset=utf-8": "base.css" "cluster.css" "streams.css" "pages.css";
    "text/javascript; charset=utf-8": "api.js" "browser.js" "connections.js" "consumers.js" "details.js" "dom.js"
        "format.js" "main.js" "messages.js" "nodes.js" "rates.js" "recoveries.js" "replicas.js" "selection.js"
        "settings.js" "stream.js" "streams.js" "summary.js" "widgets.js";
}

pub(crate) fn is_public(path: &str) -> bool {
    path == "/ui/" || find(path).is_some()
}

pub(crate) async fn get(uri: Uri) -> Response {
    let Some((kind, text)) = find(uri.path()) else { return crate::admin::router::unknown(uri).await };
    let headers = [
        (CONTENT_TYPE, kind),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, text).into_response()
}

/// The target is relative, because a proxy may serve the node under a prefix.
pub(crate) async fn remove_slash() -> Redirect {
    Redirect::temporary("../ui")
}

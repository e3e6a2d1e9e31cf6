//! The web console: static files below `/ui/`. The files contain no cluster data, because the browser uses
//! the API like any other client.

use crate::conditions;
use crate::error::HttpError;
use crate::extract::RequestHead;
use axum::response::{IntoResponse, Redirect, Response};
use balsa_service::RequestContext;
use hyper::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use std::borrow::Cow;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

/// The console's Content Security Policy: scripts and styles come from this node only, no text becomes HTML,
/// and no other page can frame the console.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri \
                      'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";
const INDEX: &str = "index.html";
const ICON: &str = "icon.svg";

/// A console file that is embedded in the binary.
struct File {
    name: &'static str,
    content_type: &'static str,
    bytes: &'static [u8],
}

macro_rules! files {
    ($($content_type:literal: $($name:literal)*;)*) => {
        &[$($(File { name: $name, content_type: $content_type, bytes: include_bytes!(concat!("../console/", $name)) },)*)*]
    };
}

const FILES: &[File] = files! {
    "text/html; charset=utf-8": "index.html";
    "text/css; charset=utf-8": "style.css";
    "image/svg+xml": "icon.svg";
    "text/javascript; charset=utf-8":
        "access.js" "account.js" "actions.js" "api.js" "app.js" "batches.js" "changes.js" "charts.js"
        "cluster.js" "dialog.js" "diff.js" "difference.js" "editor.js" "format.js" "forms.js" "history.js"
        "hunks.js" "js-yaml.js" "json.js" "key.js" "keys.js" "levels.js" "limits.js" "load.js" "loader.js"
        "locks.js" "preact.js" "preferences.js" "rights.js" "route.js" "search.js" "session.js" "store.js"
        "syntax.js" "table.js" "tree.js" "views.js" "widgets.js" "writes.js";
};

/// The `ETag` that all console files share. It changes when any of the files does.
static BUILD: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    FILES.iter().for_each(|file| file.bytes.hash(&mut hasher));
    format!("\"{:016x}\"", hasher.finish())
});

impl File {
    /// Returns the file's contents. Debug builds read them from the source tree, so that edits need no
    /// rebuild.
    fn contents(&self) -> Cow<'static, [u8]> {
        if cfg!(debug_assertions) {
            let path = concat!(env!("CARGO_MANIFEST_DIR"), "/console/");
            if let Ok(bytes) = std::fs::read(format!("{path}{}", self.name)) {
                return bytes.into();
            }
        }
        self.bytes.into()
    }
}

/// Handles `GET /ui/{file}`, which serves a file of the web console.
pub(crate) async fn file(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    let path = head.uri.path();
    let name = match path.strip_prefix("/ui") {
        Some("") => return Ok(to_index()),
        Some("/") => INDEX,
        Some(below) => below.trim_start_matches('/'),
        None => ICON, // the request is for /favicon.ico, which browsers fetch by themselves
    };

    if !context.service.console().is_on {
        return Err(HttpError::NoSuchRoute("the console is disabled; enable it with --console on"));
    }
    let file = FILES.iter().find(|file| file.name == name);
    let file = file.ok_or(HttpError::NoSuchRoute("the console has no such file; open /ui/"))?;

    let is_cached = head.headers.get(IF_NONE_MATCH).is_some_and(|etag| etag.as_bytes() == BUILD.as_bytes());
    let headers = [
        (CACHE_CONTROL, "no-cache"),
        (ETAG, BUILD.as_str()),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    // A debug build reads the files from the source tree, so the `ETag` does not reflect edits.
    if is_cached && !cfg!(debug_assertions) {
        return Ok((headers, conditions::not_modified()).into_response());
    }
    Ok((headers, [(CONTENT_TYPE, file.content_type)], file.contents()).into_response())
}

/// Redirects a browser to the console, and returns `None` for any other client.
pub(crate) fn redirect_browser(context: &RequestContext, head: &RequestHead) -> Option<Response> {
    let accept = head.headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    (context.service.console().is_on && accept.contains("text/html")).then(to_index)
}

/// Redirects to the console's index. The location is relative, so that it works behind any path prefix.
fn to_index() -> Response {
    Redirect::temporary("ui/").into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// The size budget for the files that a browser loads at the start, in bytes.
    const BYTES_MAX: usize = 272 << 10;
    /// A browser loads this file only when the user edits a YAML key.
    const YAML_PARSER: &str = "js-yaml.js";

    #[test]
    fn the_table_has_every_file_and_they_stay_small() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("console");
        let mut there: Vec<String> = (std::fs::read_dir(folder).unwrap())
            .map(|file| file.unwrap().file_name().into_string().unwrap())
            .filter(|name| {
                !name.ends_with(".LICENSE") && !name.ends_with(".d.ts") && !name.ends_with(".json")
            })
            .collect();
        there.sort();
        let mut served: Vec<&str> = FILES.iter().map(|file| file.name).collect();
        served.sort_unstable();
        assert_eq!(served, there);

        let budgeted = FILES.iter().filter(|file| file.name != YAML_PARSER);
        let bytes: usize = budgeted.map(|file| file.bytes.len()).sum();
        assert!(bytes <= BYTES_MAX, "{bytes} bytes");
    }

    /// Without that, a browser finds the modules one round trip after another.
    #[test]
    fn the_index_or_the_list_of_views_names_every_module() {
        let index = include_str!("../console/index.html");
        let views = include_str!("../console/views.js");
        let modules = FILES.iter().map(|file| file.name).filter(|name| name.ends_with(".js"));
        for name in modules.filter(|name| ![YAML_PARSER, "views.js"].contains(name)) {
            assert!(
                index.contains(&format!("\"{name}\"")) || views.contains(&format!("'./{name}'")),
                "{name}"
            );
        }
    }
}

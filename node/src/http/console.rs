//! The console: a few files below `/ui/`. They hold no data; what they show, browsers ask the API for like any other client.

use super::answer::Answer;
use super::call::Call;
use super::problem::Failure;
use hyper::StatusCode;
use hyper::header::{
    ACCEPT, CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, IF_NONE_MATCH, LOCATION, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use std::borrow::Cow;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

/// Scripts and styles come from this node only, no text becomes HTML, and no other page can frame this one.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri \
                      'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";
const INDEX: &str = "index.html";
const ICON: &str = "icon.svg";

/// A file, as it was when this program was built.
struct File {
    name: &'static str,
    content_type: &'static str,
    bytes: &'static [u8],
}

macro_rules! files {
    ($($name:literal $content_type:literal,)*) => {
        &[$(File { name: $name, content_type: $content_type, bytes: include_bytes!(concat!("../console/", $name)) },)*]
    };
}

const FILES: &[File] = files! {
    "index.html" "text/html; charset=utf-8",
    "style.css" "text/css; charset=utf-8",
    "icon.svg" "image/svg+xml",
    "preact.js" "text/javascript; charset=utf-8",
    "kit.js" "text/javascript; charset=utf-8",
    "json.js" "text/javascript; charset=utf-8",
    "app.js" "text/javascript; charset=utf-8",
    "cluster.js" "text/javascript; charset=utf-8",
    "keys.js" "text/javascript; charset=utf-8",
    "value.js" "text/javascript; charset=utf-8",
    "history.js" "text/javascript; charset=utf-8",
    "store.js" "text/javascript; charset=utf-8",
    "locks.js" "text/javascript; charset=utf-8",
};

/// Changes with any of the files.
static BUILD: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    FILES.iter().for_each(|file| file.bytes.hash(&mut hasher));
    format!("\"{:016x}\"", hasher.finish())
});

impl File {
    /// Whoever works on the console sees changes without a build.
    fn now(&self) -> Cow<'static, [u8]> {
        if cfg!(debug_assertions) {
            let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/console/");
            if let Ok(bytes) = std::fs::read(format!("{path}{}", self.name)) {
                return bytes.into();
            }
        }
        self.bytes.into()
    }
}

/// `GET /ui/{file}`.
pub(super) async fn file(call: Call) -> Result<Answer, Failure> {
    let path = call.parts.uri.path();
    let name = match path.strip_prefix("/ui") {
        Some("") => return Ok(to_index()),
        Some("/") => INDEX,
        Some(below) => below.trim_start_matches('/'),
        None => ICON, // at /favicon.ico, where browsers look by themselves
    };
    if !call.state.console.is_on {
        return Err(Failure::NoSuchRoute("the console is off; --console on serves it"));
    }
    let file = FILES.iter().find(|file| file.name == name);
    let file = file.ok_or(Failure::NoSuchRoute("the console has no such file; it begins at /ui/"))?;
    let has_it =
        call.parts.headers.get(IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == BUILD.as_bytes());
    let mut answer = match has_it && !cfg!(debug_assertions) {
        true => Answer::new(StatusCode::NOT_MODIFIED),
        false => Answer::text(file.content_type, file.now().into_owned()),
    };
    answer.build = HeaderValue::from_str(&BUILD).ok();
    answer.more = [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ]
    .map(|(name, value): (HeaderName, &str)| (name, HeaderValue::from_static(value)))
    .into();
    Ok(answer)
}

/// Sends browsers to the console; `None` for everybody else. The address is relative, so that it holds behind any path.
pub(super) fn for_browser(call: &Call) -> Option<Answer> {
    let accepts = call.parts.headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    (call.state.console.is_on && accepts.contains("text/html")).then(to_index)
}

fn to_index() -> Answer {
    let mut answer = Answer::new(StatusCode::TEMPORARY_REDIRECT);
    answer.more.push((LOCATION, HeaderValue::from_static("ui/")));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// What a first visit may load.
    const BYTES_MAX: usize = 160 << 10;

    #[test]
    fn the_table_has_every_file_and_they_stay_small() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/console");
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
        let bytes: usize = FILES.iter().map(|file| file.bytes.len()).sum();
        assert!(bytes <= BYTES_MAX, "{bytes} bytes");
    }
}

//! The HTTP response to a scrape, on either port.

use axum::http::HeaderMap;
use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, VARY};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::read::GzEncoder;
use std::io::Read;

/// Returns `text`, compressed with gzip if the request's headers accept that.
pub fn scrape_response(text: Vec<u8>, request: &HeaderMap) -> Response {
    let headers = [(CONTENT_TYPE, prometheus::TEXT_FORMAT), (VARY, "accept-encoding")];
    let mut compressed = Vec::new();
    if accepts_gzip(request)
        && GzEncoder::new(&text[..], Compression::new(3)).read_to_end(&mut compressed).is_ok()
    {
        return (headers, [(CONTENT_ENCODING, "gzip")], compressed).into_response();
    }
    (headers, text).into_response()
}

fn accepts_gzip(request: &HeaderMap) -> bool {
    let values = request.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
        let is_excluded = weight.split_once('=').is_some_and(|(_, weight)| weight.trim().parse() == Ok(0.0));
        name.trim().eq_ignore_ascii_case("gzip") && !is_excluded
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_is_used_only_if_it_is_accepted() {
        for (value, expected) in [
            ("gzip", true),
            ("zstd, GZIP;q=0.5", true),
            ("gzip; q=0", false),
            ("identity", false),
            ("", false),
        ] {
            assert_eq!(
                accepts_gzip(&HeaderMap::from_iter([(ACCEPT_ENCODING, value.parse().unwrap())])),
                expected,
                "{value}"
            );
        }
    }
}

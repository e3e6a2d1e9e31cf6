//! The origins whose web pages may use the HTTP API.

use hyper::header::{HeaderMap, ORIGIN};
use std::str::FromStr;
use url::Url;

/// A list of exact origins, spelled as browsers send them.
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Serialize)]
#[serde(into = "String")]
pub struct AllowedOrigins(Vec<String>);

impl AllowedOrigins {
    /// Returns whether a request comes from a page of one of these origins.
    pub fn allow(&self, headers: &HeaderMap) -> bool {
        self.0.iter().any(|origin| headers.get_all(ORIGIN).iter().eq([origin]))
    }
}

impl FromStr for AllowedOrigins {
    type Err = String;

    fn from_str(list: &str) -> Result<AllowedOrigins, String> {
        let parse = |text: &str| {
            let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
            let origin = url.origin().ascii_serialization();
            // The URL must consist of its origin alone, without credentials, a path or a query.
            (url.as_str() == format!("{origin}/") && !origin.contains('*')).then_some(origin)
        };
        let origins =
            list.split([',', ' ']).filter(|text| !text.is_empty()).map(parse).collect::<Option<_>>();
        let expected = "expected exact origins without a path or a wildcard, such as https://app.example.com";
        origins.map(AllowedOrigins).ok_or_else(|| expected.to_owned())
    }
}

impl From<AllowedOrigins> for String {
    fn from(origins: AllowedOrigins) -> String {
        origins.0.join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_origins_are_accepted_and_matched() {
        let allowed: AllowedOrigins = "https://App.example:443/, http://localhost:5173".parse().unwrap();
        let allows = |origin: &str| allowed.allow(&HeaderMap::from_iter([(ORIGIN, origin.parse().unwrap())]));
        assert!(allows("https://app.example") && allows("http://localhost:5173"));
        assert!(
            !["http://app.example", "https://app.example.org", "http://localhost", "null"]
                .into_iter()
                .any(allows)
        );
        for text in [
            "*",
            "null",
            "app.example",
            "localhost:80",
            "https://*.example",
            "https://a.example/app",
            "http://u@a",
        ] {
            assert!(text.parse::<AllowedOrigins>().is_err(), "{text}");
        }
    }
}

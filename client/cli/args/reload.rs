//! Parsers for the flags that name a signal, or the URL of a reload.

use reqwest::Url;
use rustix::process::Signal;

/// The signals that programs use for a reload. Their default action is to terminate the process.
pub(crate) const RELOAD_SIGNALS: [(&str, Signal); 3] =
    [("HUP", Signal::HUP), ("USR1", Signal::USR1), ("USR2", Signal::USR2)];
/// The signals that ask a program to exit, so that its supervisor restarts it.
const STOP_SIGNALS: [(&str, Signal); 3] =
    [("INT", Signal::INT), ("QUIT", Signal::QUIT), ("TERM", Signal::TERM)];

pub(super) fn parse_signal(text: &str) -> Result<Signal, String> {
    find_signal(text, &[]).ok_or_else(|| "use HUP, USR1, USR2, INT, QUIT or TERM".to_owned())
}

/// Also accepts SIGWINCH, which stops Apache's httpd.
pub(super) fn parse_stop_signal(text: &str) -> Result<Signal, String> {
    find_signal(text, &[("WINCH", Signal::WINCH)])
        .ok_or_else(|| "use TERM, INT, QUIT, HUP, USR1, USR2 or WINCH".to_owned())
}

/// Finds a signal by its name as `kill` accepts it, such as `HUP`, `-hup` or `SIGHUP`, or by its number.
fn find_signal(text: &str, more: &[(&str, Signal)]) -> Option<Signal> {
    let text = text.trim().trim_start_matches('-').to_ascii_uppercase();
    let is_meant = |(name, signal): &&(&str, Signal)| {
        *name == text.trim_start_matches("SIG") || text.parse() == Ok(signal.as_raw())
    };
    RELOAD_SIGNALS.iter().chain(&STOP_SIGNALS).chain(more).find(is_meant).map(|(_, signal)| *signal)
}

pub(super) fn parse_url(text: &str) -> Result<Url, String> {
    let lacks_host =
        text.starts_with('/') || text.split('/').next().is_some_and(|port| port.parse::<u16>().is_ok());
    let text = if text.contains("://") { text.to_owned() } else { format!("http://{}", text.trim()) };
    let url = Url::parse(&text).ok().filter(|url| url.scheme() == "http" && !lacks_host);
    url.ok_or_else(|| "use a URL such as http://127.0.0.1:9090/-/reload".to_owned())
}

//! Fills in omitted parts of settings, such as ports and URL schemes, after all sources are merged. Values
//! that are already complete are not changed.

use super::{Config, ConfigError};
use balsa_wire::address::{endpoint, host_and_port, with_port, without_tls};

/// The default port of an `https` URL.
const HTTPS_PORT: u16 = 443;
/// Log level names that other software uses, and their equivalents in `tracing`.
const LEVELS: [(&str, &str); 4] =
    [("warning", "warn"), ("err", "error"), ("fatal", "error"), ("verbose", "debug")];

impl Config {
    /// Normalizes addresses to `HOST:PORT`, and the `join` setting to a URL.
    ///
    /// A missing port defaults to this node's own listen port of the same kind (client or peer), because the
    /// nodes of a cluster usually use the same ports.
    pub fn complete(&mut self) -> Result<(), ConfigError> {
        let client_port = self.listen.port();
        let peer_port = self.peer_listen.port();
        for (setting, address, port) in [
            ("advertise", &mut self.advertise, client_port),
            ("peer_advertise", &mut self.peer_advertise, peer_port),
        ] {
            if let Some(address) = address.as_mut().filter(|address| host_and_port(address).is_none()) {
                *address = with_port(address, port).map_err(|right| invalid(setting, address, right))?;
            }
        }

        if let (Some(address), Some(listen)) = (&mut self.etcd_advertise, self.etcd_listen) {
            // etcd's own setting is a URL. The scheme is dropped, because the etcd port serves both.
            let plain = without_tls(address).unwrap_or_else(|| address.clone());
            *address = with_port(&plain, listen.port())
                .map_err(|right| invalid("etcd_advertise", address, right))?;
        }

        if let Some(initial) = &self.initial_peers {
            let completed = initial.with_port(peer_port);
            self.initial_peers =
                Some(completed.map_err(|right| invalid("initial_peers", &initial.to_string(), right))?);
        }

        if let Some(url) = &mut self.join {
            let (scheme, plain) = match without_tls(url) {
                Some(plain) => ("https", plain),
                None => ("http", url.clone()),
            };
            let address = endpoint(&plain).map_err(|right| invalid("join", url, right))?;
            *url = format!("{scheme}://{address}");
        }

        match &mut self.kubernetes_api {
            None if self.kubernetes_stateful_set.is_some() => self.kubernetes_api = api_of_this_pod(),
            None => {}
            Some(url) => {
                let host = url.strip_prefix("https://").map(|host| host.trim_end_matches('/'));
                if let Some(address) = host.and_then(|host| with_port(host, HTTPS_PORT).ok()) {
                    *url = format!("https://{address}");
                }
            }
        }

        self.log_filter = log_filter(&self.log_filter);
        Ok(())
    }
}

fn invalid(setting: &'static str, value: &str, right: String) -> ConfigError {
    ConfigError::Setting { setting, value: value.to_owned(), right }
}

/// Returns the API server's URL from the environment variables that Kubernetes sets in every Pod.
fn api_of_this_pod() -> Option<String> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let port = variable("KUBERNETES_SERVICE_PORT")?;
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    Some(format!("https://{host}:{port}"))
}

/// Normalizes a log filter: separates its directives with commas, and translates level names such as
/// `warning`.
fn log_filter(text: &str) -> String {
    if text.contains('[') {
        // A log filter with a `tracing` span directive can contain any character, so it must not be split.
        return text.to_owned();
    }

    let is_separator = |c: char| matches!(c, ',' | ';') || c.is_whitespace();
    let parts = text.split(is_separator).filter(|part| !part.is_empty()).map(|part| {
        let (module, level) =
            part.rsplit_once('=').map_or(("", part), |(_, level)| part.split_at(part.len() - level.len()));
        let known = LEVELS.into_iter().find(|(alias, _)| level.eq_ignore_ascii_case(alias));
        format!("{module}{}", known.map_or(level, |(_, name)| name))
    });
    parts.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    fn completed(settings: Settings) -> Result<Config, String> {
        let mut config = Config::from_settings(settings);
        config.complete().map(|()| config).map_err(|error| error.to_string())
    }

    #[test]
    fn a_missing_port_defaults_to_the_listen_port() {
        let settings = || Settings {
            listen: "0.0.0.0:4000".parse().ok(),
            peer_listen: "0.0.0.0:4300".parse().ok(),
            initial_peers: "0=a,1=http://b:5300,2=::1,3=c:3300".parse().ok(),
            ..Settings::default()
        };
        for (advertise, client, peer) in [
            (None, "0.0.0.0:4000", "0.0.0.0:4300"),
            (Some("Host.Example"), "host.example:4000", "host.example:4300"),
            (Some("http://host:5000/"), "host:5000", "host:5000"),
            (Some("Host:5000"), "Host:5000", "Host:5000"),
            (Some("[::1]"), "[::1]:4000", "[::1]:4300"),
        ] {
            let advertise = advertise.map(str::to_owned);
            let config =
                completed(Settings { advertise: advertise.clone(), peer_advertise: advertise, ..settings() });
            let config = config.unwrap();
            assert_eq!((config.client_address().as_str(), config.peer_address().as_str()), (client, peer));
            assert_eq!(config.initial_peers.unwrap().to_string(), "0=a:4300,1=b:5300,2=[::1]:4300,3=c:3300");
        }
    }

    #[test]
    fn the_member_to_join_may_be_written_as_any_endpoint() {
        let joins = |url: &str| {
            let config = completed(Settings { join: Some(url.into()), ..Settings::default() });
            config.map(|config| config.join.unwrap_or_default())
        };
        for url in ["http://h:3000", "http://h:3000/", "h:3000", "h", "HTTP://H:3000"] {
            assert_eq!(joins(url).as_deref(), Ok("http://h:3000"), "{url}");
        }
        assert_eq!(joins("HTTPS://h:3000/").as_deref(), Ok("https://h:3000"));
        for (url, says) in [
            ("http://h", "join is http://h: add the port, as in http://h:3000"),
            ("http://h:3000/v1", "as in h:3000"),
        ] {
            assert!(joins(url).is_err_and(|why| why.contains(says)), "{url}: {:?}", joins(url));
        }
    }

    #[test]
    fn an_address_that_cannot_be_completed_is_named_with_its_setting() {
        let error = |settings| completed(settings).unwrap_err();
        let advertise = Settings { advertise: Some(":3000".into()), ..Settings::default() };
        assert_eq!(error(advertise), "advertise is :3000: add the host, as in localhost:3000");
        let twice = Settings {
            peer_listen: "127.0.0.1:4300".parse().ok(),
            initial_peers: "0=a,1=a:4300".parse().ok(),
            ..Settings::default()
        };
        let why = "initial_peers is 0=a,1=a:4300: `a:4300` is given twice; each node needs its own";
        assert_eq!(error(twice), why);
    }

    #[test]
    fn the_api_servers_url_may_lack_its_port() {
        for (url, complete) in [
            ("https://kubernetes.default.svc", "https://kubernetes.default.svc:443"),
            ("https://10.0.0.1:6443/", "https://10.0.0.1:6443"),
            ("http://127.0.0.1:8001", "http://127.0.0.1:8001"),
            ("10.0.0.1:6443", "10.0.0.1:6443"),
        ] {
            let settings = Settings { kubernetes_api: Some(url.into()), ..Settings::default() };
            assert_eq!(completed(settings).unwrap().kubernetes_api.as_deref(), Some(complete));
        }
    }

    #[test]
    fn common_log_level_names_are_translated() {
        for (text, filter) in [
            ("info", "info"),
            ("WARNING", "warn"),
            (" warn, balsa_node=verbose ,", "warn,balsa_node=debug"),
            ("info;balsa_store=debug", "info,balsa_store=debug"),
            ("balsa_node::server", "balsa_node::server"),
            ("balsa_node[a{b=\"c, d\"}]=debug", "balsa_node[a{b=\"c, d\"}]=debug"),
        ] {
            assert_eq!(log_filter(text), filter);
        }
    }
}

//! Detection of a Docker or Podman container of Balsa's own image.
//!
//! A published port leads to the container's network interface, and not to its loopback address. In any other
//! container, such as a development environment or a Pod, the user's clients reach loopback.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::LazyLock;

/// The path of this binary in the image.
const IMAGE_BINARY: &str = "/balsa-node";
/// Each container engine's command, and the file that it creates in its containers.
const ENGINES: [(&str, &str); 2] = [("docker", "/.dockerenv"), ("podman", "/run/.containerenv")];

/// Returns the address on which to listen for clients. It is loopback unless a container's network shields
/// the nodes.
pub fn client_host() -> Ipv4Addr {
    if engine().is_some() && !is_host_network(Path::new("/sys/class/net")) {
        Ipv4Addr::UNSPECIFIED
    } else {
        Ipv4Addr::LOCALHOST
    }
}

/// Returns the start of a command that runs a program in this container, if there is one.
pub fn exec_prefix() -> Option<String> {
    let engine = engine()?;
    // The default host name is the container's short ID.
    let is_id = |name: &String| name.len() == 12 && name.chars().all(|digit| digit.is_ascii_hexdigit());
    let id = std::env::var("HOSTNAME").ok().filter(is_id);
    Some(format!("{engine} exec {} ", id.as_deref().unwrap_or("CONTAINER")))
}

/// Returns the command of the engine that runs this container.
pub(crate) fn engine() -> Option<&'static str> {
    static ENGINE: LazyLock<Option<&str>> = LazyLock::new(detect_engine);
    *ENGINE
}

fn detect_engine() -> Option<&'static str> {
    let is_pod = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
    if is_pod || std::env::current_exe().ok()? != Path::new(IMAGE_BINARY) {
        return None;
    }
    ENGINES.into_iter().find(|(_, file)| Path::new(file).exists()).map(|(command, _)| command)
}

/// Returns whether `interfaces` may be the host's, as with `--network host`. Only a host has hardware and
/// bridges.
fn is_host_network(interfaces: &Path) -> bool {
    let Ok(entries) = fs::read_dir(interfaces) else { return true };
    entries
        .flatten()
        .any(|interface| ["device", "bridge"].iter().any(|kind| interface.path().join(kind).exists()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outside_the_image_clients_use_loopback() {
        assert_eq!(client_host(), Ipv4Addr::LOCALHOST);
        assert_eq!(exec_prefix(), None);
    }

    #[test]
    fn a_network_with_hardware_or_a_bridge_is_the_hosts() {
        for (entry, is_host) in [("eth0/queues", false), ("eth0/device", true), ("docker0/bridge", true)] {
            let interfaces = tempfile::tempdir().unwrap();
            fs::create_dir_all(interfaces.path().join(entry)).unwrap();
            assert_eq!(is_host_network(interfaces.path()), is_host, "{entry}");
            assert!(is_host_network(&interfaces.path().join("unreadable")));
        }
    }
}

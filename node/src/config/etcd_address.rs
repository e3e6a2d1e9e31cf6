//! The advertised address of the etcd API.

use super::Config;
use balsa_engine::status::EtcdAddress;
use balsa_etcd::with_port_offset;

impl Config {
    /// Returns the address at which clients reach this node's etcd API.
    pub fn etcd_address(&self) -> EtcdAddress {
        let Some(listen) = self.etcd_listen else { return EtcdAddress::Disabled };

        // The advertised host, such as a DNS name or a NAT address, also reaches an etcd port on the same
        // interface as the HTTP port. Loopback is an exception, because only a proxy can expose it.
        let ip = listen.ip();
        let shares_host = ip.is_unspecified() || (ip == self.listen.ip() && !ip.is_loopback());

        let address = match &self.etcd_advertise {
            Some(address) => Some(address.clone()),
            None if listen.port() == 0 => None,
            None if shares_host => {
                let offset = i32::from(listen.port()) - i32::from(self.listen.port());
                with_port_offset(&self.client_address(), offset)
            }
            None => Some(listen.to_string()),
        };
        address.map_or(EtcdAddress::Unknown, EtcdAddress::At)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    #[test]
    fn the_default_is_the_listen_address_unless_the_advertised_host_leads_there() {
        for (listen, advertise, etcd_listen, etcd_advertise, expected) in [
            ("127.0.0.1:3000", None, "127.0.0.2:2379", None, "127.0.0.2:2379"),
            ("0.0.0.0:3000", Some("db:3000"), "192.0.2.1:2379", None, "192.0.2.1:2379"),
            ("127.0.0.1:3000", Some("proxy:443"), "127.0.0.1:2379", None, "127.0.0.1:2379"),
            ("192.0.2.1:3000", Some("db:3000"), "192.0.2.1:2379", None, "db:2379"),
            ("0.0.0.0:3000", Some("db:13000"), "0.0.0.0:2379", None, "db:12379"),
            ("[::1]:3000", None, "[::]:2379", None, "[::1]:2379"),
            ("127.0.0.1:3000", None, "0.0.0.0:2379", Some("etcd:4001"), "etcd:4001"),
            ("127.0.0.1:3000", None, "0.0.0.0:2379", Some("http://Etcd:4001/"), "etcd:4001"),
            ("127.0.0.1:3000", None, "0.0.0.0:2379", Some("https://etcd:4001"), "etcd:4001"),
            ("127.0.0.1:3000", None, "0.0.0.0:2379", Some("etcd"), "etcd:2379"),
        ] {
            let mut config = Config::from_settings(Settings {
                listen: listen.parse().ok(),
                advertise: advertise.map(str::to_owned),
                etcd_listen: etcd_listen.parse().ok(),
                etcd_advertise: etcd_advertise.map(str::to_owned),
                ..Settings::default()
            });
            config.complete().unwrap();
            assert_eq!(config.etcd_address(), EtcdAddress::At(expected.into()));
        }
        assert_eq!(Config::from_settings(Settings::default()).etcd_address(), EtcdAddress::Disabled);
    }
}

//! Fuzz targets for credentials: cluster key files and signed tokens. Each run generates a new key, so in
//! rare cases a failure does not replay.

use super::mutate;
use crate::random::Random;
use balsa_tls::{ClientTls, ClusterKeys, PeerTls, jwt, new_key};

/// Fuzzes the parser of cluster key files.
pub(crate) fn keys() -> Box<dyn FnMut(&mut Random)> {
    let one = new_key().expect("random numbers");
    let two = format!("{one}{}", new_key().expect("random numbers"));
    let seeds = vec![one.into_bytes(), two.into_bytes()];
    Box::new(move |random| {
        if let Ok(keys) = ClusterKeys::parse(&mutate::bytes(random, &seeds)) {
            assert!(!keys.names().is_empty());
        }
    })
}

/// Fuzzes admin token verification. A token whose signed part was modified must never be accepted.
pub(crate) fn signed_tokens() -> Box<dyn FnMut(&mut Random)> {
    let keys = ClusterKeys::parse(new_key().expect("random numbers").as_bytes()).expect("it is new");
    let peers = PeerTls::new(&keys, true).expect("a good key");
    let tls = ClientTls::new(&keys, peers).expect("a good key");
    let token = jwt::admin_token(&keys, "root").expect("a good key");
    let signed = |token: &str| token.rsplit_once('.').map(|(signed, _)| signed.to_owned());
    let seeds = vec![token.clone().into_bytes()];
    Box::new(move |random| {
        let bent = String::from_utf8_lossy(&mutate::bytes(random, &seeds)).into_owned();
        if let Ok(Some(_)) = tls.administrator(&bent) {
            assert_eq!(signed(&bent), signed(&token));
        }
    })
}

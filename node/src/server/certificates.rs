//! Loads and reloads the certificates in the settings `tls` and `etcd_client_ca`. An invalid file prevents
//! startup. After startup, the last valid version stays in use instead.

use super::ServeError;
use crate::config::Config;
use crate::metrics::Metrics;
use balsa_tls::{ClientCas, ClientTls, OperatorCertificates, ServerCertificate};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io};

/// Interval between reloads of the certificate files.
const READ_INTERVAL: Duration = Duration::from_secs(2);

/// Loads the configured certificates into `tls`, and returns a task that reloads them when the files change.
pub(super) fn provide(
    config: &Config,
    tls: ClientTls,
    metrics: Arc<Metrics>,
) -> Result<impl Future<Output = ()> + use<>, ServeError> {
    let own = config.tls.iter().flat_map(|folder| {
        let is_certbot = !folder.join("tls.crt").exists() && folder.join("fullchain.pem").exists();
        let names = if is_certbot { ["fullchain.pem", "privkey.pem"] } else { ["tls.crt", "tls.key"] };
        names.map(|name| folder.join(name))
    });
    let mut own = Files::new("tls", own, |files| ServerCertificate::parse(&files[0], &files[1]));
    let mut authorities =
        Files::new("etcd_client_ca", config.etcd_client_ca.clone(), |files| ClientCas::parse(&files[0]));
    let has_files = !own.paths.is_empty() || !authorities.paths.is_empty();
    let mut logged_defect = None;
    let is_default = config.tls_default;
    let mut read = move || {
        let (of_own, of_authorities) = (own.read(), authorities.read());
        if of_own == Ok(true) || of_authorities == Ok(true) {
            tls.provide(OperatorCertificates {
                certificate: own.good.clone().map(|mut certificate| {
                    certificate.is_default = is_default;
                    certificate
                }),
                authorities: authorities.good.clone(),
            });
        }
        let ends = own.good.as_ref().and_then(|own| own.ends.duration_since(SystemTime::UNIX_EPOCH).ok());
        metrics.certificate_end.set(ends.map_or(0, |ends| ends.as_secs().cast_signed()));
        let trouble = of_own.and(of_authorities).err();
        let defect = own.good.as_ref().and_then(|own| own.defect(SystemTime::now()));
        metrics.certificates_unusable.set(i64::from(trouble.is_some() || defect.is_some()));
        if defect.is_some() && defect != logged_defect {
            tracing::warn!(
                why = defect,
                "the certificate in `tls` cannot be used; only clients that trust the cluster key's certificate can connect with TLS"
            );
        }
        logged_defect = defect;
        trouble
    };
    if let Some(why) = read() {
        return Err(ServeError::Key(why));
    }
    Ok(async move {
        if !has_files {
            return;
        }
        let mut told = None;
        loop {
            tokio::time::sleep(READ_INTERVAL).await;
            let trouble = read();
            if trouble.is_some() && trouble != told {
                tracing::warn!(why = trouble, "cannot reload the certificates; keeping the previous ones");
            }
            told = trouble;
        }
    })
}

/// The files of one setting, such as a certificate and its private key, which are always reloaded together.
/// `paths` is empty if the setting is unset.
struct Files<T> {
    setting: &'static str,
    paths: Vec<PathBuf>,
    parse: fn(&[Vec<u8>]) -> io::Result<T>,
    /// The last valid contents of the certificate files. `good` is their parsed form.
    contents: Vec<Vec<u8>>,
    good: Option<T>,
}

impl<T> Files<T> {
    fn new(
        setting: &'static str,
        paths: impl IntoIterator<Item = PathBuf>,
        parse: fn(&[Vec<u8>]) -> io::Result<T>,
    ) -> Files<T> {
        Files { setting, paths: paths.into_iter().collect(), parse, contents: Vec::new(), good: None }
    }

    /// Rereads the certificate files, and returns whether their contents have changed.
    fn read(&mut self) -> Result<bool, String> {
        let unusable = |paths: &[PathBuf], error| {
            let paths: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
            format!("cannot use {} ({}): {error}", self.setting, paths.join(", "))
        };
        let contents = self
            .paths
            .iter()
            .map(|path| fs::read(path).map_err(|error| unusable(std::slice::from_ref(path), error)));
        let contents: Vec<_> = contents.collect::<Result<_, _>>()?;
        if contents == self.contents {
            return Ok(false);
        }
        self.good = Some((self.parse)(&contents).map_err(|error| unusable(&self.paths, error))?);
        self.contents = contents;
        tracing::info!(setting = self.setting, "loaded certificates");
        Ok(true)
    }
}

//! Loads and reloads the certificates in the settings `tls` and `etcd_client_ca`. An invalid file prevents
//! startup. After startup, the last valid version stays in use instead.

use super::ServeError;
use crate::config::Config;
use balsa_diagnosis::credential::Kind;
use balsa_service::Service;
use balsa_service::gossip::Dated;
use balsa_tls::{ClientCas, ClientTls, OperatorCertificates, ServerCertificate};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io};

/// Interval between reloads of the certificate files.
const READ_INTERVAL: Duration = Duration::from_secs(2);

/// Loads the configured certificates into `tls`, and returns a task that reloads them when the files change.
pub(super) fn provide(
    config: &Config,
    tls: ClientTls,
    service: Arc<Service>,
) -> Result<impl Future<Output = ()> + use<>, ServeError> {
    let own_paths = config.tls.iter().flat_map(|directory| certificate_and_key_in(directory));
    let mut own = Files::new("tls", own_paths, |files| ServerCertificate::parse(&files[0], &files[1]));
    let mut authorities =
        Files::new("etcd_client_ca", config.etcd_client_ca.clone(), |files| ClientCas::parse(&files[0]));
    let has_files = !own.paths.is_empty() || !authorities.paths.is_empty();

    // Loads the files that have changed, and returns the error of one that is invalid.
    let mut logged_defect = None;
    let is_default = config.tls_default;
    let mut reload = move || {
        let own_changed = own.read();
        let authorities_changed = authorities.read();
        if own_changed == Ok(true) || authorities_changed == Ok(true) {
            tls.provide(OperatorCertificates {
                certificate: own.valid.clone().map(|mut certificate| {
                    certificate.is_default = is_default;
                    certificate
                }),
                authorities: authorities.valid.clone(),
            });
            *service.gossip().certificates.lock() = end_dates(own.valid.as_ref(), authorities.valid.as_ref());
        }

        let metrics = service.metrics();

        // A certificate can expire while its file stays the same, so it is checked at every reload.
        let ends = own.valid.as_ref().and_then(|own| own.ends.duration_since(SystemTime::UNIX_EPOCH).ok());
        metrics.certificate_end.set(ends.map_or(0, |ends| ends.as_secs().cast_signed()));
        let failure = own_changed.and(authorities_changed).err();
        let defect = own.valid.as_ref().and_then(|own| own.defect(SystemTime::now()));
        metrics.certificates_unusable.set(i64::from(failure.is_some() || defect.is_some()));
        if defect.is_some() && defect != logged_defect {
            tracing::warn!(
                why = defect,
                "the certificate in `tls` cannot be used; only clients that trust the cluster key's certificate can connect with TLS"
            );
        }
        logged_defect = defect;
        failure
    };

    if let Some(why) = reload() {
        return Err(ServeError::Key(why));
    }
    Ok(async move {
        if !has_files {
            return;
        }
        let mut logged_failure = None;
        loop {
            tokio::time::sleep(READ_INTERVAL).await;
            let failure = reload();
            if failure.is_some() && failure != logged_failure {
                tracing::warn!(why = failure, "cannot reload the certificates; keeping the previous ones");
            }
            logged_failure = failure;
        }
    })
}

/// Lists every certificate of the server's chain and of the clients' CAs.
fn end_dates(own: Option<&ServerCertificate>, authorities: Option<&ClientCas>) -> Vec<Dated> {
    let chain = own.into_iter().flat_map(ServerCertificate::validities);
    let authorities = authorities.into_iter().flat_map(|authorities| &authorities.validities);

    let chain = chain.map(|validity| Dated::of_certificate(Kind::ServerCertificate, &validity));
    chain.chain(authorities.map(|validity| Dated::of_certificate(Kind::ClientCa, validity))).collect()
}

/// Returns the paths of the certificate and its private key, under the names of a Kubernetes Secret or of
/// Certbot.
fn certificate_and_key_in(directory: &Path) -> [PathBuf; 2] {
    let is_certbot = !directory.join("tls.crt").exists() && directory.join("fullchain.pem").exists();
    let names = if is_certbot { ["fullchain.pem", "privkey.pem"] } else { ["tls.crt", "tls.key"] };
    names.map(|name| directory.join(name))
}

/// The files of one setting, such as a certificate and its private key, which are always reloaded together.
/// `paths` is empty if the setting is unset.
struct Files<T> {
    setting: &'static str,
    paths: Vec<PathBuf>,
    parse: fn(&[Vec<u8>]) -> io::Result<T>,
    /// The last valid contents of the certificate files. `valid` is their parsed form.
    contents: Vec<Vec<u8>>,
    valid: Option<T>,
}

impl<T> Files<T> {
    fn new(
        setting: &'static str,
        paths: impl IntoIterator<Item = PathBuf>,
        parse: fn(&[Vec<u8>]) -> io::Result<T>,
    ) -> Files<T> {
        Files { setting, paths: paths.into_iter().collect(), parse, contents: Vec::new(), valid: None }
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

        self.valid = Some((self.parse)(&contents).map_err(|error| unusable(&self.paths, error))?);
        self.contents = contents;
        tracing::info!(setting = self.setting, "loaded certificates");
        Ok(true)
    }
}

//! The token issuers in this node's settings, and the callers that they authenticate.

use super::access_error::AccessError;
use super::public_issuers::check_member_of;
use super::signing_keys::{KeySource, SigningKeys, VerifyError};
use balsa_https::provider::Provider;
use balsa_log::DiskDir;
use balsa_store::access::{Identity, group_member};
use balsa_store::command::Claims;
use balsa_store::{Rights, View};
use balsa_tls::jwt::{self, KeySet, Signer, TokenCache, TokenError};
use balsa_wire::issuers::{self as wire, IssuerSettings};
use balsa_wire::secrets::text_of;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use xxhash_rust::xxh3::xxh3_64;

/// An identity provider that this node trusts.
pub struct Issuer {
    name: String,
    settings: Arc<IssuerSettings>,
    keys: SigningKeys<Verifier>,
}

/// An issuer's keys, and the tokens that they have verified.
pub struct Verifier {
    keys: KeySet,
    verified: TokenCache<Arc<IssuedCaller>>,
}

/// The holder of a verified token.
pub(crate) struct IssuedCaller {
    /// The principal, as `ISSUER:NAME`.
    pub(crate) name: String,
    /// Whether the issuer has left the groups out of the token.
    pub(crate) omits_groups: bool,
    pub(crate) signer: Signer,
    issuer: Arc<IssuerSettings>,
    claims: Claims,
    ends: SystemTime,
    /// The last result of [`IssuedCaller::grant_in`], with the index of the change of roles that it follows.
    grant: Mutex<Option<(u64, Grant)>>,
}

/// A caller's permissions, and the claims that its log entries need for the store to reach the same ones.
#[derive(Clone)]
pub(crate) struct Grant {
    pub(crate) rights: Arc<Rights>,
    pub(crate) claims: Option<Arc<Claims>>,
}

impl Grant {
    /// Returns the permissions of unauthenticated callers.
    pub(crate) fn anonymous(view: &View) -> Grant {
        Grant { rights: Arc::clone(view.access().anonymous()), claims: None }
    }
}

impl Issuer {
    /// Creates an issuer without keys. [`Issuer::follow_keys`] supplies them.
    pub fn new(name: String, settings: IssuerSettings) -> Issuer {
        Issuer { name, settings: Arc::new(settings), keys: SigningKeys::default() }
    }

    /// Keeps the issuer's keys current, until the future is dropped.
    pub async fn follow_keys(self: Arc<Issuer>, dir: DiskDir) {
        self.keys.follow(&*self, dir).await;
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn settings(&self) -> &IssuerSettings {
        &self.settings
    }

    /// Returns why the keys cannot be fetched, if that is so.
    pub(crate) fn failure(&self) -> Option<String> {
        self.keys.failure()
    }

    /// Returns a hash of the settings that decide which tokens are valid and whom they name.
    pub(crate) fn fingerprint(&self) -> u64 {
        let IssuerSettings { url, audience, name_claim, groups_claim, .. } = self.settings();
        xxh3_64(
            [url, &audience.join("\n"), name_claim, groups_claim].map(String::as_str).join("\0").as_bytes(),
        )
    }

    /// Describes the issuer for a client that needs a token.
    pub(crate) fn describe(&self) -> wire::Issuer {
        let IssuerSettings { url, audience, client_id, scopes, .. } = self.settings();
        let audience = &audience[0];
        let mut issuer = wire::Issuer::default();
        issuer.name.clone_from(&self.name);
        issuer.url.clone_from(url);
        issuer.audience.clone_from(audience);
        issuer.client_id.clone_from(if client_id.is_empty() { audience } else { client_id });
        issuer.scopes.clone_from(scopes);

        // This is served without authentication, and a file can contain a private key besides its certificates.
        issuer.ca = self.ca().ok().flatten().map(|pem| certificates_in(&pem));
        issuer
    }

    /// Returns the holder of a token that was verified before, and has not expired.
    pub(crate) fn remembered(&self, token: &str) -> Option<Arc<IssuedCaller>> {
        self.keys.with_verifier(|verifier| verifier.verified.get(token))
    }

    /// Verifies a token, and returns its holder.
    pub(crate) fn check(&self, token: &str) -> Result<Arc<IssuedCaller>, AccessError> {
        let verified = self.keys.verify(token, |verifier| {
            let issued = jwt::verify_issued(token, &self.settings, &verifier.keys)?;
            let caller = Arc::new(IssuedCaller {
                name: format!("{}:{}", self.name, issued.name),
                omits_groups: issued.omits_groups,
                signer: issued.signer,
                issuer: Arc::clone(&self.settings),
                claims: Claims { groups: issued.groups },
                ends: SystemTime::UNIX_EPOCH + Duration::from_secs(issued.ends),
                grant: Mutex::default(),
            });
            verifier.verified.insert(token, issued.ends, Arc::clone(&caller));
            Ok(caller)
        });

        let name = &self.name;
        verified.map_err(|error| match error {
            VerifyError::Invalid(why @ TokenError::Expired { .. }) => {
                AccessError::ExpiredToken(format!("invalid token of the issuer `{name}`: {why}"))
            }
            VerifyError::Invalid(why) => {
                AccessError::UnacceptableToken(format!("invalid token of the issuer `{name}`: {why}"))
            }
            VerifyError::Unverifiable { why, fetch } => {
                AccessError::Unverifiable { issuer: format!("the issuer `{name}`"), why, fetch }
            }
        })
    }

    fn ca(&self) -> Result<Option<String>, String> {
        let ca = &self.settings.ca;
        (!ca.is_empty()).then(|| text_or_file(ca, "-----BEGIN ")).transpose()
    }
}

impl KeySource<Verifier> for &Issuer {
    fn label(&self) -> String {
        self.name.clone()
    }

    fn cache_file(&self) -> String {
        // The saved keys must not serve another provider that gets this name later.
        let source = [&self.settings.url[..], &self.settings.keys].join("\0");
        format!("issuer-keys-{:016x}.json", xxh3_64(source.as_bytes()))
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(60)
    }

    async fn fetch(&self) -> Result<Vec<u8>, String> {
        if !self.settings.keys.is_empty() {
            return text_or_file(&self.settings.keys, "{").map(String::into_bytes);
        }

        // The client is built each time, so that it follows a change of the CA's file.
        let (url, ca) = (self.settings.url.clone(), self.ca()?);
        let building = tokio::task::spawn_blocking(move || Provider::new(&url, ca.as_deref()));
        let provider =
            building.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;

        let keys = async { provider.get(&provider.discover().await?.jwks_uri).await };
        keys.await.map_err(|error| error.to_string())
    }

    fn verifier(&self, keys: &[u8], previous: Option<&Verifier>) -> Result<Verifier, String> {
        let keys = KeySet::parse(keys, previous.map(|previous| &previous.keys))?;
        Ok(Verifier { keys, verified: TokenCache::default() })
    }
}

impl IssuedCaller {
    /// Returns the token's remaining lifetime according to this machine's clock.
    pub(crate) fn left(&self) -> Duration {
        self.ends.duration_since(SystemTime::now()).unwrap_or_default()
    }

    /// Returns the caller's groups, written as members of a role.
    pub(crate) fn groups(&self) -> Vec<String> {
        self.claims.groups.iter().map(|group| group_member(&self.name, group)).collect()
    }

    /// Returns the caller's permissions in `view`. Fails if the caller matches a member that would admit anyone,
    /// which a role can have until the leader removes it.
    pub(crate) fn grant_in(&self, view: &View) -> Result<Grant, AccessError> {
        let position = view.position();
        let mut last = self.grant.lock();
        if let Some((_, grant)) = last.as_ref().filter(|(access, _)| *access == position.access) {
            return Ok(grant.clone());
        }

        for member in view.access().patterns_matching(&self.name) {
            check_member_of(&self.issuer, member).map_err(|why| {
                AccessError::UnacceptableToken(format!(
                    "this token is rejected until the leader has corrected a role in which {why}"
                ))
            })?;
        }

        let claims = view.access().relevant_claims(&self.name, &self.claims);
        let rights = view.access().rights_of(Identity { name: &self.name, claims: Some(&claims) });

        let grant = Grant { rights, claims: Some(Arc::new(claims)) };
        *last = Some((position.access, grant.clone()));
        Ok(grant)
    }
}

/// Returns `setting` if it contains `mark`, and otherwise the text of the file that it names.
fn text_or_file(setting: &str, mark: &str) -> Result<String, String> {
    if setting.contains(mark) {
        return Ok(setting.to_owned());
    }
    let bytes = std::fs::read(setting).map_err(|error| format!("cannot read {setting:.200}: {error}"))?;
    Ok(text_of(&bytes))
}

/// Returns the certificates of a PEM text, without its other sections.
fn certificates_in(pem: &str) -> String {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let bodies = pem.split(BEGIN).skip(1).filter_map(|section| section.split_once(END));
    bodies.map(|(body, _)| format!("{BEGIN}{body}{END}\n")).collect()
}

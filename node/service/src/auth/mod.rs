//! The sources of a caller's identity, and the errors of access control. `caller` combines them.

pub(crate) mod access_error;
pub(crate) mod caller;
pub(crate) mod challenge;
pub(crate) mod credentials;
pub(crate) mod exposure;
pub(crate) mod issuers;
pub(crate) mod local_access;
pub(crate) mod login;
pub(crate) mod login_token;
pub(crate) mod origin;
pub(crate) mod passwords;
pub(crate) mod public_issuers;
pub(crate) mod service_accounts;
pub(crate) mod signing_keys;

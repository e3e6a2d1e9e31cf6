//! The sources of a caller's identity, and the errors of access control. `caller` combines them.

pub(super) mod access_error;
pub(super) mod credentials;
pub(super) mod issuers;
pub(super) mod local_access;
pub(super) mod login_token;
pub(super) mod origin;
pub(super) mod passwords;
pub(super) mod service_accounts;
pub(super) mod signing_keys;

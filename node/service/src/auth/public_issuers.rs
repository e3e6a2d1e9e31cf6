//! A guard against role members that would match everyone with an account at a public issuer.

use crate::state::Service;
use balsa_wire::roles::issuer_of;

/// The issuers that give a token for any audience to each of their users.
const PUBLIC_URLS: [&str; 3] =
    ["https://token.actions.githubusercontent.com", "https://gitlab.com", "https://accounts.google.com"];

impl Service {
    /// Rejects a role's member if it is a pattern that anyone can match by registering a suitable name.
    pub fn check_member(&self, member: &str) -> Result<(), String> {
        let issuer = self.issuers.iter().find(|issuer| Some(issuer.name()) == issuer_of(member));
        issuer.map_or(Ok(()), |issuer| check_member_of(issuer.url(), member))
    }
}

/// Does what [`Service::check_member`] does, for a member of the issuer at `url`.
pub(super) fn check_member_of(url: &str, member: &str) -> Result<(), String> {
    match member.strip_suffix('*').and_then(|member| member.split_once(':')) {
        Some((_, pattern)) if PUBLIC_URLS.contains(&url) && !has_whole_owner(pattern) => Err(format!(
            "a member is `{member}`, which would admit anyone, because {url} issues tokens to all of its users; \
             name a caller or a group, or put the owner's whole name and a slash before the *"
        )),
        _ => Ok(()),
    }
}

/// Returns whether the start of a name, such as `repo:acme/` or `acme/`, has a separator after the owner's name.
fn has_whole_owner(pattern: &str) -> bool {
    let without_label = pattern.split_once(':').map_or(pattern, |(_, rest)| rest);
    pattern.contains('/') || without_label.contains(':')
}

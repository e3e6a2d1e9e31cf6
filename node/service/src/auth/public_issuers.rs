//! A guard against role members that would match everyone with an account at a public issuer.

use crate::state::Service;
use balsa_wire::roles::issuer_of;

/// The issuers that give a token for any audience to each of their users.
const PUBLIC_URLS: [&str; 3] =
    ["https://token.actions.githubusercontent.com", "https://gitlab.com", "https://accounts.google.com"];

/// The claims in a subject whose values start with a name or an ID that only one user can have.
const OWNER_CLAIMS: [&str; 13] = [
    "actor",
    "actor_id",
    "enterprise",
    "enterprise_id",
    "job_workflow_ref",
    "project_id",
    "project_path",
    "repo",
    "repository",
    "repository_id",
    "repository_owner",
    "repository_owner_id",
    "workflow_ref",
];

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

/// Returns whether the start of a name, such as `repo:acme/` or `acme/`, has an owner's name and a separator.
fn has_whole_owner(pattern: &str) -> bool {
    let parts: Vec<&str> = pattern.split(':').collect();
    let has_owner_at = |(index, pair): (usize, &[&str])| {
        let is_whole = pair[1].contains('/') || index + 2 < parts.len();
        is_whole && OWNER_CLAIMS.contains(&pair[0])
    };
    parts[0].contains('/') || parts.windows(2).enumerate().any(has_owner_at)
}

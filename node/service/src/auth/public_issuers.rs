//! A guard against role members that would match everyone with an account at a public issuer.

use crate::state::Service;
use balsa_wire::issuers::IssuerSettings;
use balsa_wire::roles::issuer_of;

/// The issuers that give a token for any audience to each of their users.
const PUBLIC_URLS: [&str; 3] =
    ["https://token.actions.githubusercontent.com", "https://gitlab.com", "https://accounts.google.com"];

/// The claims whose values start with a name or an ID that only one user can have. `job_workflow_ref` is not among
/// them, because anyone can call a public reusable workflow.
const OWNER_CLAIMS: [&str; 14] = [
    "actor",
    "actor_id",
    "enterprise",
    "enterprise_id",
    "namespace_id",
    "namespace_path",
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
        issuer.map_or(Ok(()), |issuer| check_member_of(issuer.settings(), member))
    }
}

/// Does what [`Service::check_member`] does, for a member of the issuer with these settings.
pub(super) fn check_member_of(settings: &IssuerSettings, member: &str) -> Result<(), String> {
    let IssuerSettings { url, name_claim, .. } = settings;
    let Some((_, pattern)) = member.strip_suffix('*').and_then(|member| member.split_once(':')) else {
        return Ok(());
    };
    if !PUBLIC_URLS.contains(&url.as_str()) || has_whole_owner(name_claim, pattern) {
        return Ok(());
    }
    Err(format!(
        "a member is `{member}`, which would admit anyone, because {url} issues tokens to all of its users; \
         name a caller or a group, or put the whole name of the caller's owner and a slash before the *"
    ))
}

/// Returns whether the start of a name, such as `repo:acme/` or `acme/`, has an owner's name and a separator.
fn has_whole_owner(name_claim: &str, pattern: &str) -> bool {
    if name_claim != "sub" {
        return OWNER_CLAIMS.contains(&name_claim) && pattern.contains('/');
    }

    // A subject lists claims and their values. `pull_request` has no value, and GitHub puts an ID after `@`.
    let mut parts = pattern.split(':').peekable();
    while let Some(claim) = parts.find(|&part| part != "pull_request") {
        let is_whole = parts.next().is_some_and(|value| value.contains(['/', '@'])) || parts.peek().is_some();
        if is_whole && OWNER_CLAIMS.contains(&claim) {
            return true;
        }
    }

    // No subject starts with a path, so such a pattern admits nobody.
    pattern.split(':').next().is_some_and(|claim| claim.contains('/'))
}

#[cfg(test)]
mod tests {
    use super::has_whole_owner;

    #[test]
    fn a_slash_is_enough_only_in_a_claim_that_names_the_owner() {
        assert!(has_whole_owner("repository", "acme/"));
        assert!(!has_whole_owner("repository", "acme"));
        assert!(!has_whole_owner("ref", "refs/heads/"));
        assert!(!has_whole_owner("job_workflow_ref", "acme/"));
    }
}

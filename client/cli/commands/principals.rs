//! `balsa principals`: lists all principals.

use super::access::rules;
use crate::error::CliError;
use crate::output::table::{Cell, table};
use crate::output::{Output, name};
use balsa_client::Client;
use balsa_wire::principals::{CredentialKind, Principal};

pub(super) async fn list(client: &Client, output: &Output) -> Result<(), CliError> {
    let all = client.principals().await?;
    output.print_response(&serde_json::json!({ "principals": all }), || {
        let rows = all.iter().map(|principal| row(principal).map(|text| output.escaped(&text).into_owned()));
        if output.is_terminal() {
            table(
                &["name", "credentials", "roles", "leases", "may"],
                rows.map(|row| row.map(Cell::plain).to_vec()),
            )
        } else {
            rows.map(|row| row.join("\t")).collect::<Vec<_>>().join("\n")
        }
    });

    let anybody = all.iter().find(|principal| principal.credentials.contains(&CredentialKind::Nothing));
    if let Some(anybody) = anybody.filter(|anybody| !anybody.allow.is_empty()) {
        output.note(&format!(
            "`anonymous` is not an ordinary role: anybody who can connect, without any credentials, has its permissions ({}). \
             Once the nodes have a cluster key, `balsa role delete anonymous` removes them",
            output.escaped(&permissions(anybody))
        ));
    }
    output.note_keys(
        all.iter().filter(|principal| principal.shared).map(|principal| &principal.name),
        "an etcd user and tokens have this name, so they share all roles and leases; if they are different parties, issue tokens with another name, and revoke these",
    );
    Ok(())
}

fn row(principal: &Principal) -> [String; 5] {
    let kind = |kind: &CredentialKind| match kind {
        CredentialKind::Nothing => "none needed".to_owned(),
        CredentialKind::Token if principal.tokens > 1 => format!("{} tokens", principal.tokens),
        kind => name(kind).replace('_', " "),
    };
    let listed = |names: Vec<String>| if names.is_empty() { "-".to_owned() } else { names.join(",") };
    let roles = principal.roles.iter().filter(|role| *role != "anonymous").cloned().collect();
    let credentials = listed(principal.credentials.iter().map(kind).collect());
    [principal.name.clone(), credentials, listed(roles), principal.leases.to_string(), permissions(principal)]
}

fn permissions(principal: &Principal) -> String {
    if principal.admin { "everything".to_owned() } else { rules(&principal.allow) }
}

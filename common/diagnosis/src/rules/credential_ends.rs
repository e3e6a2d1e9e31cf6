//! `BalsaCredentialEnds`: a client's credential expires.

use super::FindingCode;
use crate::credential::{Credential, Kind, announce};
use crate::facts::StatusFacts;
use balsa_wire::duration::{format_days, spoken};
use balsa_wire::verdict::{Finding, Step};

/// The lifetime that is advised for a token's successor if its own is unknown: 90 days.
const USUAL_TTL_MS: u64 = 90 * 24 * 3_600_000;

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let kinds = [Kind::Token, Kind::ServiceAccountToken, Kind::ClientCertificate];
    let notes = |kind| {
        announce(&facts.credentials, kind, FindingCode::CredentialEnds, |credential| {
            describe(facts, credential)
        })
    };
    kinds.into_iter().flat_map(notes).collect()
}

fn describe(facts: &StatusFacts, credential: &Credential) -> Finding {
    let name = credential.name.escape_debug();
    let detail = &credential.detail;
    let (subject, advice) = match credential.kind {
        Kind::Token if facts.is_admin => (format!("Token {detail} of `{name}`"), ""),
        Kind::Token => (format!("Token {detail} of `{name}`"), " An administrator can create a new one."),
        Kind::ServiceAccountToken => {
            (format!("A token of `{name}`"), " Give its clients a new one from Kubernetes.")
        }
        _ if detail.is_empty() => {
            (format!("The client certificate of `{name}`"), " Give its clients a new chain.")
        }
        _ => (
            format!("The CA `{}` in the chain of the client certificate of `{name}`", detail.escape_debug()),
            " Give its clients a new chain.",
        ),
    };

    let idle = spoken(credential.idle_ms.unwrap_or_default());
    let usage = if credential.remaining_ms > 0 {
        format!("It was last used {idle} ago.")
    } else {
        format!("Its clients have lost their access. It was last presented {idle} ago.")
    };

    let can_rotate = credential.kind == Kind::Token && facts.is_admin;
    let steps = if can_rotate { steps_to_rotate(credential) } else { Vec::new() };
    FindingCode::CredentialEnds.note(format!("{subject} {}. {usage}{advice}", credential.expiry()), steps)
}

fn steps_to_rotate(token: &Credential) -> Vec<Step> {
    // A name needs no quotes, but may look like a flag.
    let ttl = format_days(token.lifetime_ms.unwrap_or(USUAL_TTL_MS));
    let create = match token.name.strip_prefix('-') {
        Some(_) => format!("balsa token new --ttl {ttl} -- {}", token.name),
        None => format!("balsa token new {} --ttl {ttl}", token.name),
    };
    vec![
        Step { text: "Give its clients a new token:".to_owned(), run: create },
        Step {
            text: "Once they use it, revoke the old one:".to_owned(),
            run: format!("balsa token delete {}", token.detail),
        },
    ]
}

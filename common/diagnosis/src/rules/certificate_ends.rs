//! `BalsaCertificateEnds`: a certificate in a member's settings expires.

use super::FindingCode;
use crate::credential::{Credential, Kind, announce};
use crate::facts::StatusFacts;
use balsa_wire::verdict::Finding;

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let kinds = [Kind::ServerCertificate, Kind::ClientCa];
    kinds
        .into_iter()
        .flat_map(|kind| announce(&facts.credentials, kind, FindingCode::CertificateEnds, describe))
        .collect()
}

fn describe(certificate: &Credential) -> Finding {
    let (what, setting, advice) = match certificate.kind {
        Kind::ClientCa => {
            ("CA", "etcd_client_ca", "Replace it in the file, or remove it if no client needs it.")
        }
        _ => ("certificate", "tls", "Replace the files; the node needs no restart."),
    };
    let sentence = format!(
        "The {what} `{}` in the setting `{setting}` of slot {} {}. {advice}",
        certificate.name.escape_debug(),
        certificate.slot.unwrap_or_default(),
        certificate.expiry()
    );
    Finding {
        slots: Vec::from_iter(certificate.slot),
        ..FindingCode::CertificateEnds.note(sentence, Vec::new())
    }
}

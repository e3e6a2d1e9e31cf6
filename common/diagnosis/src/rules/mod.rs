//! The rules: one for each code. A rule turns facts into findings, and sees no other rule's result.
//!
//! A finding's first sentence must stand alone, because it may become the title of the verdict.

use crate::facts::StatusFacts;
use balsa_wire::cluster::Member;
use balsa_wire::verdict::{Finding, Step, Tone};

pub(crate) mod backup_old;
mod certificate_ends;
mod credential_ends;
mod disk_filling;
mod fsync_slow;
mod integrity_problem;
mod issuer_unreachable;
mod issuers_differ;
mod limit_near;
mod member_down;
mod member_lags;
pub(crate) mod member_outdated;
mod no_leader;
mod quorum_at_risk;
pub(crate) mod quorum_not_spread;
mod quota_filling;
mod rule_not_in_force;
mod store_damaged;
mod writer_throttled;

macro_rules! codes {
    ($($(#[$doc:meta])* $code:ident => $rule:ident,)*) => {
        /// The code of a finding. With the prefix `Balsa`, it is also the name of the alert, if there is one.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum FindingCode {
            $($(#[$doc])* $code,)*
        }

        impl FindingCode {
            /// All codes, in the order of equally severe findings.
            pub const ALL: &[FindingCode] = &[$(FindingCode::$code),*];

            /// Returns the code as the API shows it.
            pub const fn name(self) -> &'static str {
                match self {
                    $(FindingCode::$code => concat!("Balsa", stringify!($code)),)*
                }
            }

            /// Applies the code's rule.
            pub(crate) fn findings(self, facts: &StatusFacts) -> Vec<Finding> {
                match self {
                    $(FindingCode::$code => $rule::findings(facts),)*
                }
            }
        }
    };
}

codes! {
    /// A member's release is too old.
    MemberOutdated => member_outdated,
    /// There is no leader.
    NoLeader => no_leader,
    /// One more failure would stop writes.
    QuorumAtRisk => quorum_at_risk,
    /// A member takes no part, and the cluster can tolerate another failure.
    MemberDown => member_down,
    /// A member's store is damaged.
    StoreDamaged => store_damaged,
    /// A member's disk is slow.
    FsyncSlow => fsync_slow,
    /// A disk or the quota is nearly full.
    DiskFilling => disk_filling,
    /// A member lags, or a learner has a fault.
    MemberLags => member_lags,
    /// A member has lost data, has diverged, or has a wrong identity.
    IntegrityProblem => integrity_problem,
    /// One host or zone holds the quorum.
    QuorumNotSpread => quorum_not_spread,
    /// Scheduled backups fail or are overdue.
    BackupOld => backup_old,
    /// A principal has nearly reached a limit.
    LimitNear => limit_near,
    /// A prefix has nearly reached its quota.
    QuotaFilling => quota_filling,
    /// A declared prefix rule is not in force.
    RuleNotInForce => rule_not_in_force,
    /// Space has not returned yet.
    WriterThrottled => writer_throttled,
    /// A client's credential expires.
    CredentialEnds => credential_ends,
    /// A certificate in a member's settings expires.
    CertificateEnds => certificate_ends,
    /// The keys of a token issuer cannot be fetched.
    IssuerUnreachable => issuer_unreachable,
    /// The members have different token issuers.
    IssuersDiffer => issuers_differ,
}

impl FindingCode {
    /// Creates a [note](is_note) about the whole cluster.
    pub fn note(self, sentence: String, steps: Vec<Step>) -> Finding {
        self.about(&[], Tone::Good, sentence, steps)
    }

    /// Creates a finding about some members.
    pub(crate) fn about(
        self,
        members: &[&Member],
        tone: Tone,
        sentence: String,
        steps: Vec<Step>,
    ) -> Finding {
        let slots = members.iter().map(|member| member.slot).collect();
        Finding { code: self.name().to_owned(), tone, slots, for_ms: None, sentence, steps }
    }
}

/// A finding's code is a string, because a newer node may send others.
impl PartialEq<FindingCode> for String {
    fn eq(&self, code: &FindingCode) -> bool {
        self == code.name()
    }
}

/// Returns whether a finding is a note, which is shown but changes no verdict or exit code.
///
/// Create new kinds with [`FindingCode::note`], so that older clients recognize them by their tone.
pub fn is_note(finding: &Finding) -> bool {
    if finding.code == FindingCode::BackupOld {
        // A failed backup is retried. The finding has a duration once backups are overdue.
        return finding.for_ms.is_none();
    }

    // These concern one team, and the cluster still serves the others.
    let is_of_one_team = finding.code == FindingCode::QuotaFilling || finding.code == FindingCode::LimitNear;
    is_of_one_team || finding.tone == Tone::Good
}

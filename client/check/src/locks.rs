//! Checker for a lock with fencing tokens. It verifies two properties:
//!
//! - Tokens are unique and increase: a token that was requested after another was granted is higher.
//! - Writes are fenced: in order of revision, all writes under a token precede all writes under a higher one.

use crate::watch::GuaranteeViolation;
use std::collections::BTreeSet;

/// An acquisition of the lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Held {
    /// The fencing token.
    pub token: u64,
    /// The time at which the lock was requested.
    pub call_ns: u64,
    /// The time at which the lock was granted.
    pub return_ns: u64,
}

/// A fenced write: one that succeeded because its fencing token belonged to the lock's current holder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fenced {
    /// The fencing token that the write carried.
    pub token: u64,
    /// The revision of the write.
    pub revision: u64,
}

/// Checks all acquisitions and fenced writes of one lock.
pub fn check(held: &[Held], fenced: &[Fenced]) -> Result<(), GuaranteeViolation> {
    check_tokens(held)?;
    check_writes(fenced)
}

/// Checks that tokens are unique, and increase in real time.
fn check_tokens(held: &[Held]) -> Result<(), GuaranteeViolation> {
    let mut tokens = BTreeSet::new();
    if let Some(twice) = held.iter().find(|one| !tokens.insert(one.token)) {
        return Err(GuaranteeViolation(format!("two holders had token {}", twice.token)));
    }

    let mut by_call = held.to_vec();
    by_call.sort_unstable_by_key(|one| one.call_ns);
    let mut by_return = held.to_vec();
    by_return.sort_unstable_by_key(|one| one.return_ns);

    // Sweep over the requests in order of time, with the highest token that was granted before each.
    let mut granted = by_return.iter().peekable();
    let mut highest = 0;
    for one in by_call {
        while let Some(before) = granted.next_if(|before| before.return_ns < one.call_ns) {
            highest = before.token.max(highest);
        }
        if one.token <= highest {
            return Err(GuaranteeViolation(format!(
                "token {} was requested after {highest} had been given",
                one.token
            )));
        }
    }
    Ok(())
}

/// Checks that the tokens of the writes never decrease in order of revision.
fn check_writes(fenced: &[Fenced]) -> Result<(), GuaranteeViolation> {
    let mut fenced = fenced.to_vec();
    fenced.sort_unstable_by_key(|one| one.revision);
    match fenced.windows(2).find(|pair| pair[1].token < pair[0].token) {
        Some([before, after]) => Err(GuaranteeViolation(format!(
            "at revision {}, token {} wrote, although the higher {} had already written at {}",
            after.revision, after.token, before.token, before.revision
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_promise_can_be_broken() {
        let held = |token, call_ns, return_ns| Held { token, call_ns, return_ns };
        let fenced = |token, revision| Fenced { token, revision };
        let says = |held: &[Held], fenced: &[Fenced]| check(held, fenced).map_err(|wrong| wrong.to_string());
        // Of two clients that wait for the lock at the same time, the later one may be granted it first.
        let both = [held(7, 10, 60), held(5, 20, 30)];
        assert_eq!(says(&both, &[fenced(7, 4), fenced(5, 3), fenced(7, 5)]), Ok(()));
        assert!(
            says(&[held(7, 10, 20), held(5, 21, 30)], &[]).unwrap_err().contains("after 7 had been given")
        );
        assert!(says(&[held(7, 10, 20), held(7, 11, 30)], &[]).unwrap_err().contains("two holders"));
        assert!(says(&both, &[fenced(5, 8), fenced(7, 4)]).unwrap_err().contains("token 5 wrote"));
    }
}

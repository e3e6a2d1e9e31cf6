//! The variables that tell a command which locks and keys its parents hold. Its clients send them with each write.

use balsa_wire::header::{FENCES_VARIABLE, LEASED_KEYS_VARIABLE};
use balsa_wire::percent::encode_segment;
use std::process::Command;

/// Makes the command's writes to `cluster` fail once the lock `name` is no longer held with `token`.
pub(crate) fn pass_fence(command: &mut Command, cluster: &str, name: &str, token: u64) {
    append(command, FENCES_VARIABLE, &format!("{cluster}:{token}:{}", encode_segment(name)));
}

/// Makes the command's puts of `key` keep the key's lease.
pub(crate) fn pass_leased_key(command: &mut Command, key: &str) {
    append(command, LEASED_KEYS_VARIABLE, &encode_segment(key));
}

/// Adds an entry to those that this process has inherited.
fn append(command: &mut Command, variable: &str, entry: &str) {
    let inherited = std::env::var(variable).unwrap_or_default();
    command.env(variable, format!("{inherited} {entry}").trim_start());
}

//! A [`Striker`] that kills the leader with a shell command.

use super::Striker;
use balsa_wire::cluster::Member;
use std::process::Stdio;

/// Kills the leader by running `sh -c COMMAND`. These environment variables identify the leader:
/// `BALSA_LEADER_ID`, `BALSA_LEADER_SLOT`, `BALSA_LEADER_ADDRESS` (for clients) and
/// `BALSA_LEADER_PEER_ADDRESS`. A second command can restart the node.
#[derive(Clone, Debug)]
pub struct Command {
    strike: String,
    heal: Option<String>,
    /// Adjusts each shell's environment before it starts.
    pub prepare: fn(&mut std::process::Command),
}

impl Command {
    /// Uses the shell command `strike` to kill the leader. A supervisor must restart the node, unless
    /// [`Command::heal_by`] is set.
    pub fn new(strike: impl Into<String>) -> Command {
        Command { strike: strike.into(), heal: None, prepare: |_| {} }
    }

    /// Sets the shell command that restarts the killed node.
    pub fn heal_by(mut self, heal: impl Into<String>) -> Command {
        self.heal = Some(heal.into());
        self
    }

    async fn run(&self, command: &str, leader: &Member) -> Result<(), String> {
        let mut shell = tokio::process::Command::new("sh");
        (self.prepare)(shell.as_std_mut());
        let status = shell
            .args(["-c", command])
            .env("BALSA_LEADER_ID", &leader.id)
            .env("BALSA_LEADER_SLOT", leader.slot.to_string())
            .env("BALSA_LEADER_ADDRESS", &leader.client_address)
            .env("BALSA_LEADER_PEER_ADDRESS", &leader.peer_address)
            .stdin(Stdio::null())
            .status()
            .await
            .map_err(|error| format!("cannot run `sh -c '{command}'`: {error}"))?;
        if status.success() { Ok(()) } else { Err(format!("`{command}` ended with {status}")) }
    }
}

impl Striker for Command {
    async fn strike(&mut self, leader: &Member) -> Result<(), String> {
        self.run(&self.strike, leader).await
    }

    async fn heal(&mut self, leader: &Member) -> Result<(), String> {
        match &self.heal {
            Some(heal) => self.run(heal, leader).await,
            None => Ok(()),
        }
    }
}

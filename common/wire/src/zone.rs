//! Times that are typed without a zone for a destructive command.
//!
//! Such a time is in UTC, but its author may have read it from a local clock. If the two readings differ, the
//! command prompts on a terminal, and fails in a script.

use crate::time::{self, Moment};
use jiff::tz::TimeZone;
use std::io::{self, IsTerminal as _, Write as _};
use std::str::FromStr;

/// A moment as it was typed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TypedMoment {
    /// The moment in the default zone.
    pub utc: Moment,
    /// The moment in this machine's zone, if that is another one and not in the future.
    pub local: Option<Moment>,
}

impl TypedMoment {
    fn parse(text: &str, now_ms: u64, zone: &TimeZone) -> Result<TypedMoment, String> {
        let utc = Moment::parse(text, now_ms, &TimeZone::UTC)?;
        Ok(TypedMoment { utc, local: Moment::parse(text, now_ms, zone).ok().filter(|local| *local != utc) })
    }

    /// Returns the moment that the user means. On a terminal, prompts. Otherwise, fails if there are two.
    pub fn choose(self) -> Result<Moment, String> {
        let TypedMoment { utc, local: Some(local) } = self else { return Ok(self.utc) };
        if !(io::stdin().is_terminal() && io::stderr().is_terminal()) {
            return Err(format!(
                "the time has no zone, so it may mean {utc} or, in the local zone, {local}; add UTC or an offset such as -05:00"
            ));
        }

        let mut answer = String::new();
        let question =
            format!("The time has no zone. Is it local time ({local}) or UTC ({utc})? [local/utc] ");
        let asked =
            io::stderr().write_all(question.as_bytes()).and_then(|()| io::stdin().read_line(&mut answer));
        match answer.trim().to_lowercase().as_str() {
            "l" | "local" if asked.is_ok() => Ok(local),
            "u" | "utc" if asked.is_ok() => Ok(utc),
            _ => Err("no zone was chosen; add UTC or an offset such as -05:00".to_owned()),
        }
    }
}

impl FromStr for TypedMoment {
    type Err = String;

    fn from_str(text: &str) -> Result<TypedMoment, String> {
        TypedMoment::parse(text, time::now_ms(), &TimeZone::system())
    }
}

/// Parses the moment to which a restore rewinds, and settles its zone with the user.
pub fn choose_moment(text: &str) -> Result<Moment, String> {
    text.parse::<TypedMoment>()?.choose()
}

/// Parses a time like [`time::parse`], and settles its zone with the user.
pub fn choose_backup_time(text: &str) -> Result<u64, String> {
    let utc_ms = time::parse(text)?;
    let local = time::parse_in(text, &TimeZone::system()).ok().filter(|local_ms| *local_ms != utc_ms);
    match (TypedMoment { utc: Moment::Time(utc_ms), local: local.map(Moment::Time) }).choose()? {
        Moment::Time(ms) => Ok(ms),
        Moment::Revision(_) => Ok(utc_ms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::tz::offset;

    #[test]
    fn only_a_time_without_a_zone_has_a_local_reading() {
        let now_ms = time::parse("2026-03-02 02:00").unwrap();
        let local = |text| {
            let typed = TypedMoment::parse(text, now_ms, &TimeZone::fixed(offset(-5))).unwrap();
            typed.local.map(|moment| moment.to_string())
        };
        assert_eq!(local("2026-03-01 20:00").as_deref(), Some("2026-03-02T01:00:00.000Z"));
        assert_eq!(local("01:00").as_deref(), Some("2026-03-01T06:00:00.000Z"));
        for text in ["7", "1h ago", "now", "01:00 utc", "01:00Z", "01:00+01:00", "2026-03-01 22:00"] {
            assert_eq!(local(text), None, "{text}");
        }
    }
}

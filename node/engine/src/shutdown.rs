//! Graceful shutdown: a leader hands over before it stops, so that the cluster needs no election timeout.

/// The progress of this node's shutdown.
#[derive(Debug, Default)]
pub(crate) struct Shutdown {
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    Running,
    HandingOver {
        deadline_ms: u64,
    },
    HandedOver,
}

impl Shutdown {
    /// Begins the shutdown, whose handover ends at `deadline_ms` at the latest. Returns `false` if the
    /// shutdown had already begun.
    pub(crate) fn begin(&mut self, deadline_ms: u64) -> bool {
        if self.has_begun() {
            return false;
        }
        self.stage = Stage::HandingOver { deadline_ms };
        true
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.stage != Stage::Running
    }

    /// Ends the handover at its deadline, or as soon as this node no longer `awaits_successor`. Returns
    /// `true` only for the call that ends it.
    pub(crate) fn end_handover(&mut self, now_ms: u64, awaits_successor: bool) -> bool {
        let Stage::HandingOver { deadline_ms } = self.stage else { return false };
        if awaits_successor && now_ms < deadline_ms {
            return false;
        }
        self.stage = Stage::HandedOver;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handover_ends_once_and_only_during_a_shutdown() {
        let mut shutdown = Shutdown::default();
        assert!(!shutdown.end_handover(0, false));
        assert!(shutdown.begin(100));
        assert!(shutdown.end_handover(0, false));
        assert!(!shutdown.end_handover(100, false));
        assert!(shutdown.has_begun());
    }

    #[test]
    fn a_leader_waits_for_a_successor_until_the_first_deadline() {
        let mut shutdown = Shutdown::default();
        shutdown.begin(100);
        assert!(!shutdown.begin(500));
        assert!(!shutdown.end_handover(99, true));
        assert!(shutdown.end_handover(100, true));
    }
}

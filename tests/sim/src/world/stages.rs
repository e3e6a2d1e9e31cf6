//! The stages next to the engines: writing the log, applying, flushing.

use super::*;

impl World {
    /// The engine gives its log a job.
    pub(super) fn log_begins(&mut self, place: Place, job: LogJob) -> Result<(), Violation> {
        let id = self.nodes[place].id;
        self.oracle.log_begins(id, &job);
        if let (LogJob::Persist { entries, .. }, Some(raft)) = (&job, self.nodes[place].raft()) {
            let before = entries.first().and_then(|first| raft.term_at(Index(first.index.0 - 1)));
            let clock_ms = self.nodes[place].clock_ms(self.now);
            self.oracle.logs.appends(id, clock_ms, before, entries)?;
            self.oracle.logs.membership_is_right(raft)?;
        }
        self.process(place).log_queue.push_back(job);
        Ok(())
    }

    pub(super) fn pump_log(&mut self, place: Place) {
        let node = &mut self.nodes[place];
        let Some(process) = &mut node.process else { return };
        if process.log_running.is_empty() && !process.log_queue.is_empty() {
            process.log_running = std::mem::take(&mut process.log_queue);
            let (low, high) = node.disk_delay;
            let (delay, life) = (self.random.between(low, high), node.life);
            self.plan(delay, Happening::LogDone { place, life });
        }
    }

    pub(super) fn log_done(&mut self, place: Place, life: u64) -> Result<(), Violation> {
        if !self.is_current(place, life) {
            return Ok(());
        }
        let Some(_) = self.postponed(place, Happening::LogDone { place, life }) else { return Ok(()) };
        let doomed = self.nodes[place].doomed.take_if(|doom| doom.at == Moment::Write);
        if let Some(doom) = doomed {
            return self.trigger_doom(place, doom);
        }
        let process = self.process(place);
        let mut jobs = std::mem::take(&mut process.log_running);
        if jobs.len() > 1 {
            self.report.saw("writes to the log in one");
        }
        let all = jobs.clone();
        match self.process(place).log.run(&mut jobs) {
            Ok(Progress { durable, full }) => {
                let id = self.nodes[place].id;
                let done =
                    |job: &&LogJob| matches!(job, LogJob::Persist { token, .. } if Some(*token) <= durable);
                all.iter().filter(done).for_each(|job| self.oracle.disks.ends(id, job));
                self.trace.mark(self.now, 1 << 50 | place as u64);
                // In production, a separate thread creates the next segment, perhaps late or never.
                if !full && let Err(error) = self.make_next_segment(place) {
                    return self.disk_failed(place, &error);
                }
                if full {
                    self.report.saw("write waits for a full disk");
                    self.process(place).log_running = jobs;
                    self.plan(100 * MILLI, Happening::LogDone { place, life });
                } else if self.random.chance(20) {
                    self.plan(100 * MILLI, Happening::Idle { place, life });
                }
                match durable {
                    Some(token) => self.give(place, Event::Persisted(token)),
                    None => self.turn(place),
                }
            }
            Err(error) => self.disk_failed(place, &error),
        }
    }

    /// An error of a disk ends the process if a fault explains it. Otherwise, it is a violation.
    pub(super) fn disk_failed(
        &mut self,
        place: Place,
        error: &dyn std::fmt::Display,
    ) -> Result<(), Violation> {
        match self.stops_for_its_disk(place)? {
            true => Ok(()),
            false => Err(Violation(format!("node {place}, on a working disk: {error}"))),
        }
    }

    fn make_next_segment(&mut self, place: Place) -> Result<(), LogError> {
        if let Some(next) = self.process(place).log.next_segment()?
            && self.random.chance(500)
        {
            let _ = next.make(); // the log itself reports a failure
            self.process(place).log.next_segment()?;
        }
        Ok(())
    }

    pub(super) fn log_idle(&mut self, place: Place, life: u64) -> Result<(), Violation> {
        if self.is_current(place, life)
            && self.process(place).log_running.is_empty()
            && let Err(error) = self.process(place).log.idle()
        {
            return self.disk_failed(place, &error);
        }
        Ok(())
    }

    /// Entries are committed. What needs only memory is applied at once if nothing else is under way, as in production,
    /// except where another thread happens to hold the store: that is said of every other index, without a random number.
    pub(super) fn apply(
        &mut self,
        place: Place,
        mut committed: VecDeque<Committed<Sim>>,
    ) -> Result<(), Violation> {
        let is_free = committed.front().is_some_and(|first| first.entry.index.0.is_multiple_of(2));
        let process = self.process(place);
        if is_free && !process.apply_running && process.apply_queue.is_empty() {
            match process.writer.apply_in_memory(&mut committed) {
                Ok(Some(outcome)) => {
                    self.follow(place, outcome)?;
                }
                Ok(None) => {}
                Err(error) => return Err(Violation(format!("node {place}: {error}"))),
            }
        }
        if !committed.is_empty() {
            self.process(place).apply_queue.push(ApplyJob::Apply(committed));
        }
        Ok(())
    }

    pub(super) fn pump_apply(&mut self, place: Place) {
        let node = &mut self.nodes[place];
        let Some(process) = &mut node.process else { return };
        if !process.apply_running
            && let Some(job) = process.apply_queue.next(process.writer.store())
        {
            process.apply_running = true;
            let (delay, life) = (self.random.between(5, 200), node.life);
            self.plan(delay, Happening::ApplyDone { place, life, job });
        }
    }

    pub(super) fn apply_done(
        &mut self,
        place: Place,
        life: u64,
        job: ApplyJob<Sim>,
    ) -> Result<(), Violation> {
        if !self.is_current(place, life) {
            return Ok(());
        }
        let done = self.postponed(place, Happening::ApplyDone { place, life, job });
        let Some(Happening::ApplyDone { job, .. }) = done else { return Ok(()) };
        let mut next = Some(job);
        while let Some(job) = next.take() {
            next = match job {
                ApplyJob::Install { from, id, staged, meta } => {
                    self.install(place, &meta.clone(), ApplyJob::Install { from, id, staged, meta })?
                }
                job => match self.run_job(place, job) {
                    Ok(outcome) => self.follow(place, outcome)?,
                    Err(error @ JobError::Apply(_)) => {
                        return Err(Violation(format!("node {place}: {error}")));
                    }
                    Err(error) => return self.disk_failed(place, &error),
                },
            };
            if !self.is_current(place, life) {
                return Ok(());
            }
        }
        self.process(place).apply_running = false;
        self.pump_apply(place);
        Ok(())
    }

    fn run_job(&mut self, place: Place, job: ApplyJob<Sim>) -> Result<Outcome<Sim>, JobError> {
        let (now, mut cuts, mut id) = (self.now, self.cuts, 0);
        if let ApplyJob::BeginSnapshot { to } = &job {
            id = self.random.draw();
            if !self.process(place).outgoing.contains_key(to) && std::mem::take(&mut self.cuts_next) {
                self.report.faults[Fault::CutSnapshots.kind()] += 1;
                cuts = cuts.wrapping_sub(1);
            }
        }
        let Process { writer, outgoing, .. } = self.process(place);
        writer.carry_out(job, |store, to| {
            let begin =
                || Sending { outgoing: Outgoing::new(id, store.begin_snapshot()), turn: 0, heard: now, cuts };
            outgoing.entry(to).or_insert_with(begin).outgoing.index()
        })
    }

    /// Carries out what follows from a job, and returns the one that must run next.
    fn follow(&mut self, place: Place, outcome: Outcome<Sim>) -> Result<Option<ApplyJob<Sim>>, Violation> {
        let life = self.nodes[place].life;
        if outcome.published.is_some() {
            self.check_applied(place)?;
        }
        for (ticket, answer) in outcome.answers {
            self.write_answered(ticket, answer)?;
        }
        for (to, message) in outcome.messages {
            self.send(place, to, message)?;
        }
        if let Some(flush) = outcome.flush {
            self.begin_flush(place, flush);
        }
        match &outcome.event {
            Some(Event::Applied { hints, .. }) if hints.wants_compaction.is_some() => {
                self.report.saw("history compaction wanted");
            }
            Some(Event::SnapshotBegun { to, index }) => {
                self.report.saw("snapshot begun");
                self.trace.line(self.now, format_args!("node {place} begins a snapshot of {index} for {to}"));
            }
            Some(Event::SnapshotInstalled { meta, .. }) => {
                self.report.saw("snapshot installed");
                self.trace
                    .line(self.now, format_args!("node {place} installed a snapshot of {}", meta.index));
            }
            _ => {}
        }
        if let Some(event) = outcome.event {
            self.give(place, event)?;
        }
        if outcome.refused.is_some() {
            self.report.saw("snapshot chunk not taken");
        }
        if let Some((to, answer)) = outcome.receipt.filter(|_| self.is_current(place, life)) {
            self.say(place, to, answer);
        }
        Ok(outcome.next)
    }

    /// Puts a snapshot in place, unless the node goes down meanwhile.
    fn install(
        &mut self,
        place: Place,
        meta: &SnapshotMeta,
        job: ApplyJob<Sim>,
    ) -> Result<Option<ApplyJob<Sim>>, Violation> {
        let stale = meta.index.0 <= self.process(place).writer.store().applied_index();
        let id = self.nodes[place].id;
        if !stale {
            self.oracle.snapshot_begins(id, meta.index.0);
        }
        let doomed = self.nodes[place].doomed.take_if(|doom| doom.at == Moment::Install && !stale);
        if doomed.is_some() {
            // Before its index is recorded, during that, or when the state is in place but the log has not been reset yet.
            if self.random.chance(600) {
                let nth = self.random.between(1, 22);
                self.nodes[place].disk.halt_at(nth);
            }
        }
        let installed = self.run_job(place, job);
        if let Some(doom) = doomed {
            self.report.saw("down in an installation");
            self.trigger_doom(place, doom)?;
            return Ok(None);
        }
        match installed {
            Ok(outcome) => return self.follow(place, outcome),
            // The node stops, as it should.
            Err(_) if self.nodes[place].disk_is_full => self.take_down(place, false, 5 * SECOND)?,
            Err(error) => self.disk_failed(place, &error)?,
        }
        Ok(None)
    }

    pub(super) fn check_applied(&mut self, place: Place) -> Result<(), Violation> {
        let id = self.nodes[place].id;
        let Some(process) = &self.nodes[place].process else { return Ok(()) };
        let position = process.writer.store().position();
        self.oracle.relations_hold(process.engine.raft(), process.writer.store())?;
        self.oracle.applied(id, position.applied_index, position.digest)?;
        self.check_level(position.level())
    }

    /// The feature level may only be raised once every member supports it.
    fn check_level(&mut self, level: u32) -> Result<(), Violation> {
        if level <= self.level {
            return Ok(());
        }
        self.level = level;
        self.report.saw("feature level raised");
        let membership = &self.oracle.membership.1;
        let behind = |node: &&SimNode| node.feature_level < level && membership.is_member(node.id);
        match self.nodes.iter().find(behind) {
            Some(node) => Err(Violation(format!(
                "the feature level was raised to {level}, but {} only supports {}",
                node.id, node.feature_level
            ))),
            None => Ok(()),
        }
    }

    /// A flush begins, or replaces one that waits for room.
    fn begin_flush(&mut self, place: Place, job: FlushJob) {
        if self.process(place).flush.begin(job) {
            let (low, high) = self.nodes[place].disk_delay;
            let delay = self.random.between(MILLI, 80 * MILLI) + self.random.between(low, high);
            let life = self.nodes[place].life;
            self.plan(delay, Happening::FlushDone { place, life });
        }
    }

    pub(super) fn flush_done(&mut self, place: Place, life: u64) -> Result<(), Violation> {
        if !self.is_current(place, life) {
            return Ok(());
        }
        let Some(_) = self.postponed(place, Happening::FlushDone { place, life }) else { return Ok(()) };
        match self.process(place).flush.run() {
            Ok(Some(index)) => {
                self.report.saw("flush");
                self.process(place).apply_queue.push(ApplyJob::Flushed(index));
                self.pump_apply(place);
                Ok(())
            }
            Ok(None) => {
                self.report.saw("flush waits for a full disk");
                self.plan(FLUSH_RETRY_MS * MILLI, Happening::FlushDone { place, life });
                Ok(())
            }
            Err(error) => self.disk_failed(place, &error),
        }
    }
}

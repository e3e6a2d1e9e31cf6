//! The compaction policy: chooses the next [`Step`] within one section (the keys with the same first byte).
//!
//! Compaction is leveled, with dynamic level sizes: the last level holds most of the data, and each level
//! above it may hold an eighth of the next. A step has one of three reasons:
//!
//! - Level 0 has too many tables, which slows down reads.
//! - A level exceeds its size.
//! - A key span has so much garbage that rewriting it pays off. This bounds disk use for values of any size.
//!
//! Every step moves rows downwards, so compaction ends when writes do.

use lsm_tree::Slice;

use super::garbage::{self, Garbage};
use super::step::Step;
use super::version::{KeySpan, LAST_LEVEL, Run, Version, max_key, min_key, total_bytes};

/// Level 0 is compacted when a section (the keys with the same first byte) has this many tables there.
const LEVEL_0_TABLES: usize = 4;
/// The size ratio between adjacent levels of the LSM tree.
const LEVEL_RATIO: u64 = 8;
/// Level 0 is merged into the deepest level that is at most this many times as large as level 0.
const LEVEL_0_RATIO: u64 = 4;
/// A compaction step takes at most this many full tables from each level.
const STEP_TABLES: u64 = 10;
/// A table file below this fraction of the usual size is merged with its neighbour when compaction rewrites
/// the neighbour.
const SMALL_DIVISOR: u64 = 4;
/// Garbage below this fraction of a table does not justify a compaction step.
const NEGLIGIBLE_DIVISOR: u64 = 256;

/// The result of planning a compaction step.
pub(super) enum CompactionPlan {
    Step(Step),
    /// A compaction step is due, but the disk has no space for it.
    NoSpace,
    Nothing,
}

pub(super) struct Planner<'a> {
    pub(super) version: &'a Version,
    pub(super) garbage: &'a Garbage,
    pub(super) section: KeySpan,
    /// The disk space that a compaction step may use.
    pub(super) space_bytes: u64,
}

impl Planner<'_> {
    /// Plans to merge the level 0 tables of this section (the keys with the same first byte), if there are
    /// enough such tables.
    pub(super) fn level_0(&self) -> CompactionPlan {
        let tables: Vec<_> =
            self.version.level_0().iter().flat_map(|run| self.section.tables_in(run)).collect();
        if tables.len() < LEVEL_0_TABLES {
            return CompactionPlan::Nothing;
        }

        // Merge into the deepest level whose size is in proportion to that of these tables.
        let reach = (LEVEL_0_RATIO * total_bytes(tables.iter().copied()))
            .clamp(self.small_bytes(), LEVEL_RATIO * self.table_bytes());
        let deepest = (1..=LAST_LEVEL).rfind(|&level| self.capacity(level) <= reach).unwrap_or(1);

        // If level 0 has too much data for one compaction step, start at the oldest table, so that newer
        // tables cannot starve it.
        let oldest = tables.last().expect("level 0 has tables");
        let from_oldest = self.within_section(KeySpan { start: min_key(oldest).clone(), end: None });

        // Shallower LSM levels are smaller, so on a nearly full disk level 0 is merged into one of them
        // instead.
        self.first_that_fits((1..=deepest).rev().map(|level| {
            let whole = self.step(self.section.clone(), 0, level);
            if whole.span.end == self.section.end { whole } else { self.step(from_oldest.clone(), 0, level) }
        }))
    }

    /// Plans to move one table down from a level that exceeds its size.
    pub(super) fn oversized_level(&self) -> CompactionPlan {
        self.first_that_fits((1..LAST_LEVEL).rev().filter_map(|level| {
            let tables = self.section.tables_in(self.version.level(level));
            if total_bytes(tables) <= self.capacity(level) {
                return None;
            }

            // Choose the table that causes the least rewriting per byte moved.
            let table = tables.iter().min_by_key(|table| {
                let overlap = total_bytes(KeySpan::of(table).tables_in(self.version.level(level + 1)));
                overlap * 1024 / table.metadata.file_size.max(1)
            })?;
            Some(self.step(self.within_section(KeySpan::of(table)), level, level + 1))
        }))
    }

    /// Plans to rewrite the key range with the most garbage, if the garbage is at least `percent` of what the
    /// compaction reads.
    pub(super) fn garbage(&self, percent: u64) -> CompactionPlan {
        let mut steps: Vec<(u64, Step)> = Vec::new();
        for span in self.spans_with_garbage(percent) {
            let step = self.step(span, 0, LAST_LEVEL);
            let reclaimed = self.reclaimed_by(&step);
            let reclaimed_percent = reclaimed * 100 / step.input_bytes().max(1);
            if reclaimed > self.table_bytes() / NEGLIGIBLE_DIVISOR && reclaimed_percent >= percent {
                steps.push((reclaimed_percent, step));
            }
        }

        steps.sort_by_key(|(reclaimed_percent, _)| std::cmp::Reverse(*reclaimed_percent));
        self.first_that_fits(steps.into_iter().map(|(_, step)| step))
    }

    /// Plans a compaction step that removes the tombstones around a key.
    pub(super) fn around(&self, key: &Slice) -> CompactionPlan {
        let span = self.last_level_spans().into_iter().find(|span| span.contains(key));
        let step = span.map(|span| self.step(span, 0, LAST_LEVEL));
        self.first_that_fits(step.into_iter().filter(|step| step.input_bytes() > 0))
    }

    /// Divides this section (the keys with the same first byte) into one key range for each of its tables in
    /// the last level.
    fn last_level_spans(&self) -> Vec<KeySpan> {
        let mut spans = vec![self.section.clone()];
        for table in self.section.tables_in(self.version.level(LAST_LEVEL)).iter().skip(1) {
            let start = min_key(table).clone();
            let previous = spans.last_mut().expect("there is a first span");
            let end = previous.end.replace(start.clone());
            spans.push(KeySpan { start, end });
        }
        spans
    }

    /// Returns the key ranges of the last level with enough garbage to be worth compacting. Adjacent ranges
    /// are joined up to the size of one compaction step.
    fn spans_with_garbage(&self, percent: u64) -> Vec<KeySpan> {
        let last_level = self.version.level(LAST_LEVEL);
        let mut spans: Vec<KeySpan> = Vec::new();

        for span in self.last_level_spans() {
            let tables = span.tables_in(last_level);
            let upper = self.version.runs().iter().flat_map(|run| span.tables_in(run));
            let garbage = self.garbage.hidden_by(upper, &span)
                + tables.iter().map(|table| garbage::within(table)).sum::<u64>();
            if garbage == 0 || garbage * 100 < total_bytes(tables) * percent {
                continue;
            }

            match spans.last_mut() {
                Some(previous)
                    if previous.end.as_ref() == Some(&span.start)
                        && total_bytes(previous.tables_in(last_level)) + total_bytes(tables)
                            <= self.budget() =>
                {
                    previous.end = span.end;
                }
                _ => spans.push(span),
            }
        }
        spans
    }

    /// Builds the compaction step that moves `span` from `first_level` and all levels below it into
    /// `target_level`. To stay within the step's size budget, it shortens the span and leaves out the newest
    /// runs of level 0.
    fn step(&self, mut span: KeySpan, first_level: usize, target_level: usize) -> Step {
        let levels = &self.version.deeper()[first_level.max(1) - 1..target_level];

        // End the span before the first table that exceeds the budget in any level. A level's first table
        // always stays.
        for run in levels {
            let tables = span.tables_in(run);
            let mut bytes = total_bytes(tables.first());
            let excess = tables.iter().skip(1).find(|table| {
                bytes += table.metadata.file_size;
                bytes > self.budget()
            });
            if let Some(table) = excess {
                span.end = Some(min_key(table).clone());
            }
        }

        let (target, between) = levels.split_last().expect("the target level is below the first level");
        let mut upper: Vec<Run> = between.iter().map(|run| span.tables_in(run).to_vec()).collect();

        // Take the runs of level 0 from the oldest on, because a row must not move below an older one.
        let level_0 = if first_level == 0 { self.version.level_0() } else { &[] };
        let mut level_0_bytes = 0;
        for tables in level_0.iter().rev().map(|run| span.tables_in(run)) {
            if level_0_bytes > 0 && level_0_bytes + total_bytes(tables) > self.budget() {
                break;
            }
            level_0_bytes += total_bytes(tables);
            upper.insert(0, tables.to_vec());
        }

        upper.retain(|run| !run.is_empty());
        Step { target: span.tables_in(target).to_vec(), span, upper, target_level }
    }

    /// Chooses the first of `steps` for whose output the disk has space.
    fn first_that_fits(&self, steps: impl Iterator<Item = Step>) -> CompactionPlan {
        let mut plan = CompactionPlan::Nothing;
        for step in steps {
            let needed = step.input_bytes().saturating_sub(self.reclaimed_by(&step));
            if needed + self.table_bytes() / NEGLIGIBLE_DIVISOR <= self.space_bytes {
                let has_spare_space = needed + 2 * self.small_bytes() <= self.space_bytes;
                let step = if has_spare_space { self.with_small_neighbours(step) } else { step };
                return CompactionPlan::Step(step);
            }
            plan = CompactionPlan::NoSpace;
        }
        plan
    }

    /// Adds the adjacent tables of the target level if they are small, so that small tables do not
    /// accumulate.
    fn with_small_neighbours(&self, mut step: Step) -> Step {
        let level = self.version.level(step.target_level);
        let is_small = |index: usize| {
            level.get(index).is_some_and(|table| {
                table.metadata.file_size < self.small_bytes() && self.section.contains(max_key(table))
            })
        };

        let mut indexes = step.span.indexes_in(level);
        if indexes.start > 0 && is_small(indexes.start - 1) {
            indexes.start -= 1;
        }
        if is_small(indexes.end) {
            indexes.end += 1;
        }
        step.target = level[indexes].to_vec();
        step
    }

    /// Estimates by how much the output of a compaction step is smaller than its input.
    fn reclaimed_by(&self, step: &Step) -> u64 {
        if step.target_level < LAST_LEVEL {
            return 0;
        }
        let within: u64 = step.target.iter().map(|table| garbage::within(table)).sum();
        within + self.garbage.hidden_by(step.upper.iter().flatten(), &step.span)
    }

    fn within_section(&self, span: KeySpan) -> KeySpan {
        let end = span.end.filter(|end| self.section.ends_after(end)).or_else(|| self.section.end.clone());
        KeySpan { start: span.start.max(self.section.start.clone()), end }
    }

    /// Returns the size that this section (the keys with the same first byte) may have in a level of the LSM
    /// tree.
    fn capacity(&self, level: usize) -> u64 {
        let last = total_bytes(self.section.tables_in(self.version.level(LAST_LEVEL)));
        (level..LAST_LEVEL).fold(last, |bytes, _| bytes / LEVEL_RATIO)
    }

    /// Returns the bytes that a compaction step may take from each level. A step can always take one table.
    fn budget(&self) -> u64 {
        (STEP_TABLES * self.table_bytes()).min(self.space_bytes / 3)
    }

    fn small_bytes(&self) -> u64 {
        self.table_bytes() / SMALL_DIVISOR
    }

    fn table_bytes(&self) -> u64 {
        self.version.files().table_bytes
    }
}

/** Compares two sequences with Myers' algorithm, in bounded time. */
import './diff.js';

/** A run of items in both sequences, each as a half-open range. The ranges are equal in content unless `differs`. @typedef {{ differs: boolean, old: [number, number], now: [number, number] }} Hunk */

/** The time for one comparison, including the words within its lines. */
const TIME_LIMIT_MS = 1_000;

/** Returns the time at which a comparison that starts now must end. */
export const comparisonDeadline = () => Date.now() + TIME_LIMIT_MS;

/**
 * Splits two sequences into hunks that cover both. Past the deadline, the result is still correct, but has one large hunk that differs.
 * @param {string[]} old @param {string[]} now @param {number} deadline @returns {Hunk[]}
 */
export function hunks(old, now, deadline) {
  // Without the common ends, a single edit is attributed to the right one of several equal items.
  const shorter = Math.min(old.length, now.length);
  let head = 0, tail = 0;
  while (head < shorter && old[head] === now[head]) head++;
  while (head + tail < shorter && old.at(-1 - tail) === now.at(-1 - tail)) tail++;

  const [oldMiddle, nowMiddle] = [old.slice(head, old.length - tail), now.slice(head, now.length - tail)];
  const timeout = deadline - Date.now();
  const isOneEdit = oldMiddle.length <= 1 && nowMiddle.length <= 1;
  const middle = (timeout > 0 && !isOneEdit && Diff.diffArrays(oldMiddle, nowMiddle, { timeout })) || [
    { count: oldMiddle.length, added: false, removed: true },
    { count: nowMiddle.length, added: true, removed: false },
  ];

  /** @type {Hunk[]} */
  const all = [];
  const common = (/** @type {number} */ count) => ({ count, added: false, removed: false });
  let oldAt = 0, nowAt = 0;
  for (const { count, added, removed } of [common(head), ...middle, common(tail)].filter(run => run.count > 0)) {
    const differs = added || removed;
    if (all.at(-1)?.differs !== differs) all.push({ differs, old: [oldAt, oldAt], now: [nowAt, nowAt] });

    if (!added) oldAt += count;
    if (!removed) nowAt += count;
    all[all.length - 1].old[1] = oldAt;
    all[all.length - 1].now[1] = nowAt;
  }
  return all;
}

/** Splits text into lines, each with its line break. @param {string} text @returns {string[]} */
export const lines = text => text.match(/[^\n]*\n|[^\n]+/g) ?? [];

/** Splits text into words and other characters. @param {string} text @returns {string[]} */
export const words = text => text.match(/\w+|./gsu) ?? [];

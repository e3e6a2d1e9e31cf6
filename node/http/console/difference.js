/** Shows the difference between two values of any length: the changed lines with some context, and the changed words in them. */
import { html, useMemo, useState } from './preact.js';
import { count, counted, visible } from './format.js';
import { comparisonDeadline, hunks, lines, words } from './hunks.js';
import { arranged, fault, unquoted } from './json.js';
import { Concealed } from './widgets.js';

/** @typedef {import('./store.js').Content} Content */
/** A part of a line. @typedef {{ text: string, differs: boolean }} Part */
/** @typedef {{ kind: 'same' | 'gone' | 'add' | 'note', parts: Part[] }} Row */

const CONTEXT_LINES = 3, CONTEXT_CHARACTERS = 100;
/** The number of rows that are rendered before the user asks for more. */
const PAGE_ROWS = 1_000;
const SIGNS = { same: '  ', gone: '- ', add: '+ ', note: '' };

/** A missing key is null. @param {{ old: Content | null, now: Content | null, isSecret?: boolean }} props */
export function Difference({ old, now, isSecret }) {
  const all = useMemo(() => compare(old, now), [old, now].flatMap(side => [side?.text, side?.base64, side?.type]));
  const [wanted, setWanted] = useState(PAGE_ROWS);

  const part = (/** @type {Part} */ { text, differs }) => (differs ? html`<mark>${visible(text)}</mark>` : text.split(/(\t)/).map(piece => (piece === '\t' ? piece : visible(piece))));
  return html`<${Concealed} isSecret=${isSecret}><div class="diff" tabindex="0" role="region" aria-label="Difference">
    ${all.slice(0, wanted).map(row => html`<div class=${row.kind}>${SIGNS[row.kind]}${row.parts.map(part)}</div>`)}
    ${all.length > wanted && html`<button type="button" class="button quiet" onClick=${() => setWanted(2 * wanted)}>Show more of the other ${count(all.length - wanted)} lines</button>`}</div><//>`;
}

/** @param {Content | null} old @param {Content | null} now @returns {Row[]} */
function compare(old, now) {
  const [before, after] = readable([old, now]).map(lines);
  const deadline = comparisonDeadline();
  const all = hunks(before, after, deadline);

  const rows = all.flatMap((hunk, index) => {
    const [gone, added] = [before.slice(...hunk.old), after.slice(...hunk.now)];
    return hunk.differs ? changedRows(gone, added, deadline) : contextRows(gone, index > 0, index < all.length - 1);
  });

  const typeName = (/** @type {Content} */ { type }) => (type === null ? 'JSON' : type || 'none');
  if (old && now && old.type !== now.type) return [note(`The content type changes from ${typeName(old)} to ${typeName(now)}.`), ...rows];
  if (all.some(hunk => hunk.differs)) return rows;
  return [note(Boolean(old) === Boolean(now) ? 'There is no difference.' : 'The value is empty.')];
}

/** Returns both values in the most readable form that does not hide their difference. @param {(Content | null)[]} sides @returns {string[]} */
function readable(sides) {
  if (sides.some(side => side?.text === null)) return sides.map(side => (side ? hexDump(side) : ''));

  /** @type {((text: string, isJson: boolean) => string | null)[]} */
  const forms = [
    (text, isJson) => (isJson ? unquoted(text) : text),
    (text, isJson) => (isJson && !fault(text) ? arranged(text) : text),
  ];
  for (const form of forms) {
    const [before, after] = sides.map(side => (side ? form(side.text ?? '', side.type === null) : ''));
    if (before !== null && after !== null && before !== after) return [before, after];
  }
  return sides.map(side => side?.text ?? '');
}

/** @param {Content} content */
function hexDump({ text, base64 }) {
  const bytes = base64 ? Array.from(atob(base64), byte => byte.charCodeAt(0)) : [...new TextEncoder().encode(text ?? '')];
  return bytes.map((byte, index) => byte.toString(16).padStart(2, '0') + (index % 16 === 15 ? '\n' : ' ')).join('');
}

/** @param {string} text @returns {Row} */
const note = text => ({ kind: 'note', parts: [{ text, differs: false }] });

/** @param {Row['kind']} kind @param {string} line @returns {Row} */
const plainRow = (kind, line) => ({ kind, parts: [{ text: line.replace(/\r?\n$/, ''), differs: false }] });

/** Returns the unchanged lines next to a change, and counts the others. @param {string[]} same @param {boolean} followsChange @param {boolean} precedesChange */
function contextRows(same, followsChange, precedesChange) {
  const [head, tail] = [followsChange ? CONTEXT_LINES : 0, precedesChange ? CONTEXT_LINES : 0];
  const omitted = same.length - head - tail;
  const rows = (/** @type {string[]} */ shown) => shown.map(line => plainRow('same', shortened(line)));
  if (omitted <= CONTEXT_LINES) return rows(same);

  return [...rows(same.slice(0, head)), note(`⋯ ${counted(omitted, 'unchanged line')}`), ...rows(same.slice(same.length - tail))];
}

/** Returns the rows for replaced lines. If they pair up, marks the words that differ. @param {string[]} gone @param {string[]} added @param {number} deadline @returns {Row[]} */
function changedRows(gone, added, deadline) {
  const pairs = gone.length === added.length ? gone.map((line, index) => changedWords(line, added[index], deadline)) : null;
  if (!pairs) return [...gone.map(line => plainRow('gone', line)), ...added.map(line => plainRow('add', line))];

  return [...pairs.map(([old]) => old), ...pairs.map(([, now]) => now)];
}

/** @param {string} oldLine @param {string} nowLine @param {number} deadline @returns {[Row, Row]} */
function changedWords(oldLine, nowLine, deadline) {
  const [old, now] = [words(oldLine), words(nowLine)];
  const all = hunks(old, now, deadline);

  // A line break is shown only if it differs.
  const part = (/** @type {string} */ text, /** @type {boolean} */ differs) => ({ text: differs ? text : shortened(text.replace(/\r?\n$/, '')), differs });
  return [
    { kind: 'gone', parts: all.map(hunk => part(old.slice(...hunk.old).join(''), hunk.differs)) },
    { kind: 'add', parts: all.map(hunk => part(now.slice(...hunk.now).join(''), hunk.differs)) },
  ];
}

/** Omits the middle of a long unchanged text. @param {string} text */
const shortened = text => (text.length > 3 * CONTEXT_CHARACTERS ? `${text.slice(0, CONTEXT_CHARACTERS)} ⋯ ${text.slice(-CONTEXT_CHARACTERS)}` : text);

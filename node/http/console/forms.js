/**
 * The forms in which the editor shows a value, and the way back from edited text to the bytes to store.
 *
 * The shown text differs from the stored one: a text area has only LF line breaks, a JSON string is shown without its escapes,
 * and JSON on one line is shown indented. To store an edit, the console compares the edited text with the shown one, and copies
 * every unchanged part from the stored text. Only what the user has typed is encoded.
 */
import { comparisonDeadline, hunks, lines, words } from './hunks.js';
import { arranged, solid, unquoted } from './json.js';

/** `shown` is the editor's text for the stored value, and `stored` returns the value for an edited text. @typedef {{ isJson: boolean, shown: string, stored: (edited: string) => string }} Form */

/** The longest JSON that is shown indented, in characters. */
const INDENTED_MAX = 256 << 10;

/** A character of a text, where CRLF counts as one. */
const TEXT_UNIT = /\r\n|./gs;
/** A character or an escape within a JSON string, where CRLF counts as one. */
const STRING_UNIT = /(?:\\r|\\u000d)(?:\\n|\\u000a)|\\u....|\\.|./gis;
const CR = /^(\r|\\r|\\u000d)$/i, LF = /^(\n|\\n|\\u000a)$/i;

/** Returns the form for a value's text. @param {string} text @param {string | null} type null: JSON @param {boolean} asJson shows a JSON string with its quotes and escapes @returns {Form} */
export function formOf(text, type, asJson) {
  const string = type === null && !asJson ? unquoted(text) : null;
  if (string !== null) {
    const encode = (/** @type {string} */ typed) => JSON.stringify(typed).slice(1, -1);
    return { isJson: false, shown: withLf(string), stored: edited => `"${patchText(text.slice(1, -1).match(STRING_UNIT) ?? [], string, edited, encode)}"` };
  }

  const isOneLineJson = type === null && text !== '' && !text.includes('\n') && text.length <= INDENTED_MAX;
  if (isOneLineJson) return { isJson: true, shown: arranged(text), stored: edited => patchJson(text, edited) };

  return { isJson: type === null, shown: withLf(text), stored: edited => patchText(text.match(TEXT_UNIT) ?? [], text, edited, typed => typed) };
}

/** @param {string} text */
const withLf = text => text.replaceAll(/\r\n?/g, '\n');

/**
 * Applies the edits of a text to its stored form.
 * @param {string[]} units the stored form of each UTF-16 code unit that the editor showed
 * @param {string} original the text with its own line breaks @param {string} edited @param {(typed: string) => string} encode
 */
function patchText(units, original, edited, encode) {
  const lineBreak = usualLineBreak(original);
  const deadline = comparisonDeadline();
  let position = 0;

  /** Compares by lines, and then by words within the changed lines. @param {string} old @param {string} now @param {((text: string) => string[])[]} splitters @returns {string} */
  const patch = (old, now, [split, ...finer]) => {
    if (!split) {
      // A new LF would merge with a CR before it, and a new CR with an LF after it.
      const wouldMerge = lineBreak === '\n' ? CR.test(units[position - 1]) : LF.test(units[position + old.length]);
      position += old.length;
      return encode(now.replaceAll('\n', wouldMerge ? '\r\n' : lineBreak));
    }

    const [oldParts, nowParts] = [split(old), split(now)];
    return hunks(oldParts, nowParts, deadline).map(hunk => {
      const before = oldParts.slice(...hunk.old).join('');
      if (hunk.differs) return patch(before, nowParts.slice(...hunk.now).join(''), finer);

      position += before.length;
      return units.slice(position - before.length, position).join('');
    }).join('');
  };
  return patch(withLf(original), edited, [lines, words]);
}

/** Returns the most frequent line break, which new lines get. @param {string} text */
function usualLineBreak(text) {
  const breaks = Map.groupBy(text.match(/\r\n|\n|\r/g) ?? [], found => found);
  const frequency = (/** @type {string} */ kind) => breaks.get(kind)?.length ?? 0;
  return ['\n', '\r\n', '\r'].toSorted((a, b) => frequency(b) - frequency(a))[0];
}

/** Applies the edits of indented JSON to its stored line. The indentation is not stored. @param {string} line @param {string} edited */
function patchJson(line, edited) {
  const old = solid(line);
  const texts = solid(edited).map(token => token.text);
  const gapBefore = (/** @type {number} */ index) => (index ? line.slice(old[index - 1].at + old[index - 1].text.length, old[index].at) : '');

  // Spacing depends on the neighbours, so an entry that is added gets the spacing that the line first has in such a place.
  const kind = (/** @type {string | undefined} */ text) => (text === undefined || '{}[],:'.includes(text) ? text : 'value');
  const context = (/** @type {string | undefined} */ before, /** @type {string} */ token) => (before === ',' || before === ':' ? before : `${kind(before)} ${kind(token)}`);
  const contexts = old.map((token, index) => context(old[index - 1]?.text, token.text));
  const usualGaps = new Map(contexts.map((name, index) => /** @type {[string, string]} */ ([name, gapBefore(index)])).reverse());

  let result = '';
  for (const hunk of hunks(old.map(token => token.text), texts, comparisonDeadline())) {
    for (let index = hunk.now[0]; index < hunk.now[1]; index++) {
      const origin = hunk.old[0] + index - hunk.now[0];
      const place = context(texts[index - 1], texts[index]);
      const keepsGap = origin < hunk.old[1] && contexts[origin] === place;
      result += (keepsGap ? gapBefore(origin) : usualGaps.get(place) ?? '') + texts[index];
    }
  }
  return result;
}

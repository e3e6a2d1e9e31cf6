/** JSON tokenizing, validation and formatting. It works on text and never re-serializes, so 64-bit numbers and forms such as 250.00 are preserved. */

/** @typedef {{ at: number, text: string, kind: 'text' | 'num' | 'word' | 'sign' | 'space' | 'odd' }} Token */
/** @typedef {{ at: number, why: string }} Fault */

const TOKEN = /("(?:[^"\\\u0000-\u001f]|\\(?:["\\/bfnrt]|u[\da-fA-F]{4}))*")|(-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?(?![\w.]))|(true|false|null)(?!\w)|([{}[\],:])|([ \t\r\n]+)|("?[^\s{}[\],:"]*"?)/gy;
const KINDS = /** @type {Token['kind'][]} */ (['text', 'num', 'word', 'sign', 'space', 'odd']);

/** @param {string} text @returns {Token[]} */
export function tokens(text) {
  const found = [];
  for (TOKEN.lastIndex = 0; TOKEN.lastIndex < text.length;) {
    const at = TOKEN.lastIndex, match = /** @type {RegExpExecArray} */ (TOKEN.exec(text));
    const kind = match[0] ? match.slice(1).findIndex(part => part !== undefined) : 5;
    if (!match[0]) TOKEN.lastIndex = at + 1;
    found.push({ at, text: match[0] || text[at], kind: KINDS[kind] });
  }
  return found;
}

/** Returns the tokens without the whitespace. @param {string} text */
export const solid = text => tokens(text).filter(token => token.kind !== 'space');

/** Returns the first JSON syntax error in the text, or undefined if the text is valid. @param {string} text @returns {Fault | undefined} */
export function fault(text) {
  const all = solid(text);
  let next = 0, depth = 0;
  /** @type {(token: Token | undefined, why: string) => never} */
  const wrong = (token, why) => { throw { at: token?.at ?? text.length, why }; };
  const value = () => {
    const token = all[next++];
    if (!token) wrong(token, 'a value is missing at the end');
    if (++depth > 120) wrong(token, 'this is nested too deeply');
    if (token.text === '{') members('}', () => {
      const name = all[next++], colon = all[next++];
      if (name?.kind !== 'text') wrong(name, 'a name in quotes is expected');
      if (colon?.text !== ':') wrong(colon, 'a colon is missing');
      value();
    });
    else if (token.text === '[') members(']', value);
    else if (!['text', 'num', 'word'].includes(token.kind)) wrong(token, 'a value is expected');
    depth--;
  };
  const members = (/** @type {string} */ end, /** @type {() => void} */ one) => {
    if (all[next]?.text === end) return void next++;
    for (;;) {
      one();
      const token = all[next++];
      if (token?.text === end) return;
      if (token?.text !== ',') wrong(token, `a comma or ${end} is missing`);
    }
  };
  try {
    value();
    if (next < all.length) wrong(all[next], 'there is more after the value');
  } catch (error) {
    if (/** @type {Fault} */ (error).why) return /** @type {Fault} */ (error);
    throw error;
  }
}

/** Indentation may add this much for each character of JSON, plus `INDENT_FREE`. Beyond that, only `SHALLOW_DEPTH` levels are indented. */
const INDENT_PER_CHARACTER = 16, INDENT_FREE = 1 << 20, SHALLOW_DEPTH = 8;

/** Returns the depth down to which JSON can be indented. Full indentation is quadratic in the depth. @param {Token[]} all @param {number} length */
function indentedDepthMax(all, length) {
  let depth = 0, indentation = 0;
  for (const { text, kind } of all) {
    if (kind !== 'sign' || text === ':') continue;
    if (text !== ',') depth += '{['.includes(text) ? 1 : -1;
    indentation += 2 * depth;
  }
  return indentation <= INDENT_PER_CHARACTER * length + INDENT_FREE ? Infinity : SHALLOW_DEPTH;
}

/** Pretty-prints valid JSON. @param {string} text */
export function arranged(text) {
  let depth = 0, out = '';
  const all = solid(text), depthMax = indentedDepthMax(all, text.length);
  all.forEach(({ text: part }, index) => {
    const before = all[index - 1]?.text, opens = before === '{' || before === '[', closes = part === '}' || part === ']';
    const startsLine = (opens !== closes || before === ',') && depth <= depthMax;
    if (closes) depth--;
    if (startsLine) out += '\n' + '  '.repeat(depth);
    out += part === ':' ? ': ' : part;
    if ('{['.includes(part)) depth++;
  });
  return out;
}

/** Returns the contents of a JSON string, or null for any other text. @param {string} text @returns {string | null} */
export function unquoted(text) {
  try { return text.startsWith('"') ? JSON.parse(text) : null; } catch { return null; }
}

/**
 * Splits a valid JSON object or array into pairs of a decoded field name and the exact text of the value.
 * @param {string} text @returns {[string, string][]}
 */
export function parts(text) {
  const all = solid(text), isObject = all[0]?.text === '{';
  /** @type {[string, string][]} */
  const found = [];
  let depth = 0, name = '', begin = -1;
  for (let index = 0; index < all.length; index++) {
    const { text: part, at } = all[index];
    if (depth === 1 && (part === ',' || '}]'.includes(part))) {
      const last = all[index - 1];
      if (begin >= 0) found.push([name, text.slice(begin, last.at + last.text.length)]);
      begin = -1;
    } else if (depth === 1 && isObject && begin < 0 && all[index + 1]?.text === ':') {
      name = JSON.parse(part);
      index++;
      begin = all[index + 1].at;
    } else if (depth === 1 && !isObject && begin < 0) begin = at;
    if ('{['.includes(part)) depth++;
    if ('}]'.includes(part)) depth--;
  }
  return found;
}

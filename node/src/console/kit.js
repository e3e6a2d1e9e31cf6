/** Helpers for all views: permissions, requests, routing, formatting and dialogs. The console never parses strings as HTML, which prevents XSS. */
import { html, useEffect, useRef, useState } from './preact.js';

/** @typedef {{ detail: string, code: string, status: number, outcome?: string, current_revision?: number, oldest_revision?: number }} Problem */
/** @typedef {{ status: number, headers: Headers, text: string, problem: Problem | null }} Answer */
/** @typedef {{ method?: string, headers?: Record<string, string>, body?: string | Blob, signal?: AbortSignal }} Asking */

/** @typedef {{ view: string, key: string, tab: string, search: string, at: string }} Place */

const TOKEN = 'balsa-token';
/** How long to retry a write whose outcome is unknown. */
const WRITE_TRIES_MS = 60_000;

/** Percent-decodes text, or returns it unchanged if it is malformed, because a typed URL may contain a literal `%`. @param {string} text */
function decoded(text) {
  try { return decodeURIComponent(text); } catch { return text; }
}

/** Parses the current route from the URL fragment, such as `#/keys/shop/config?tab=history`. @returns {Place} */
export function place() {
  const [path, query] = location.hash.slice(2).split('?');
  const [view, ...key] = path.split('/');
  const more = Object.fromEntries(new URLSearchParams(query));
  return { view: ['keys', 'changes', 'locks', 'load', 'limits', 'access'].includes(view) ? view : 'cluster', key: decoded(key.join('/')), tab: more.tab ?? 'value', search: more.search ?? '', at: more.at ?? '' };
}

/** Navigates to the current route with `change` applied. @param {Partial<Place>} change @param {boolean} [isSmall] replaces the browser's history entry instead of adding one */
export function go(change, isSmall = false) {
  const { view, key, tab, search, at } = { ...place(), ...change };
  const query = new URLSearchParams();
  if (tab !== 'value') query.set('tab', tab);
  if (search) query.set('search', search);
  if (at) query.set('at', at);
  const hash = `#/${view}${key ? '/' + path(key) : ''}${query.size ? '?' + query : ''}`;
  if (isSmall) {
    history.replaceState(null, '', hash);
    dispatchEvent(new HashChangeEvent('hashchange'));
  } else location.hash = hash;
}

/** Reads a preference, after setting it if `value` is given. Browsers may deny the storage. @param {string} name @param {string} [value] */
export function preference(name, value) {
  try {
    if (value) localStorage.setItem(`balsa-${name}`, value);
    return localStorage.getItem(`balsa-${name}`);
  } catch { return null; }
}

/** The keys or locks that a rule covers: all with the prefix `name`, or only the key `name`. @typedef {{ name: string, isKey: boolean }} Scope */
/** @typedef {{ prefix: string, can: string[] }} Rule */

/** The suffix that limits a rule to one key. */
const END_OF_KEY = '{end}';

/** @param {Rule} rule @returns {Scope} */
export function scopeOf({ prefix }) {
  const isKey = prefix.endsWith(END_OF_KEY);
  return { name: isKey ? prefix.slice(0, -END_OF_KEY.length) : prefix, isKey };
}

/** @param {Scope} outer @param {Scope} inner */
const contains = (outer, inner) => (outer.isKey ? inner.isKey && inner.name === outer.name : inner.name.startsWith(outer.name));

/** Formats scopes for a sentence. @param {Scope[]} scopes */
export const scopeNames = scopes => scopes.map(({ name, isKey }) => (isKey ? `${name} (exactly)` : name)).join(', ');

/**
 * The user's permissions. A node rejects a request for a range that is only partly permitted, so a view sends one request for
 * each of its `scopes`, and offers only the actions that `has` or `hasAll` allows. The node still authorizes every request.
 */
export class Rights {
  /** @param {{ admin: boolean, roles: string[], allow: Rule[] }} caller the response of `GET /v1/whoami` */
  constructor({ admin, roles, allow }) {
    this.isAdmin = admin;
    this.roles = roles;
    this.rules = allow;
  }

  /**
   * Returns the parts of a prefix on which the user has a permission. They are sorted, and do not overlap.
   * @param {string | string[]} rights a permission, or several of which one suffices @param {string} [prefix] @returns {Scope[]}
   */
  scopes(rights, prefix = '') {
    const whole = { name: prefix, isKey: false };
    const granted = this.#granted([rights].flat());
    if (granted.some(scope => contains(scope, whole))) return [whole];

    /** @type {Scope[]} */
    let outermost = [];
    for (const scope of granted.filter(scope => contains(whole, scope))) {
      if (outermost.some(other => contains(other, scope))) continue;
      outermost = [...outermost.filter(other => !contains(scope, other)), scope];
    }
    return outermost.sort((a, b) => (a.name < b.name ? -1 : 1));
  }

  /** Returns the parts of a prefix that the editor can change. It reads a key before it writes it. @param {string} [prefix] */
  editable(prefix) {
    const readable = (/** @type {Scope} */ scope) => (scope.isKey ? [scope].filter(key => this.has('read', key.name)) : this.scopes('read', scope.name));
    return this.scopes('write', prefix).flatMap(readable);
  }

  /** Returns whether the user has a permission on a key or lock. @param {string} right @param {string} name */
  has(right, name) {
    return this.#granted([right]).some(scope => contains(scope, { name, isKey: true }));
  }

  /** Returns whether the user has a permission on a whole prefix. @param {string} right @param {string} prefix */
  hasAll(right, prefix) {
    return this.#granted([right]).some(scope => contains(scope, { name: prefix, isKey: false }));
  }

  /** Returns a name on which the user has a permission, for a sample command. @param {string} right @param {string} word */
  example(right, word) {
    const [scope] = this.scopes(right);
    return scope && (scope.isKey ? scope.name : scope.name + word);
  }

  /** @param {string[]} rights @returns {Scope[]} */
  #granted(rights) {
    if (this.isAdmin) return [{ name: '', isKey: false }];

    return this.rules.filter(rule => rule.can.some(right => rights.includes(right))).map(scopeOf);
  }
}

/** State that all views share. Until the node has reported the user's `rights`, they restrict nothing. */
export const page = {
  request: /** @type {Asking & { target: string }} */ ({ target: 'v1/cluster' }),
  cluster: '',
  rights: new Rights({ admin: true, roles: [], allow: [] }),
  hidesValues: preference('values') === 'hidden',
  lostAt: 0,
  needsToken: '',
  toast: /** @type {Toast | null} */ (null),
  dialog: /** @type {any} */ (null),
};
/** @typedef {{ text: string, action?: string, act?: () => void }} Toast */
/** @type {Set<() => void>} */
const listeners = new Set();

/** @param {Partial<typeof page>} part */
export function setPage(part) {
  Object.assign(page, part);
  for (const listener of listeners) listener();
}

/** Shows the cluster's name on every page. @param {{ name?: string, cluster?: string }} told the response of `GET /v1/cluster` */
export const nameCluster = ({ name, cluster }) => setPage({ cluster: name ?? (cluster ? `cluster ${cluster.slice(0, 8)}` : '') });

/** Returns the shared page state, and re-renders the component whenever it changes. */
export function usePage() {
  const [, again] = useState(0);
  useEffect(() => {
    const listener = () => again(/** @param {number} times */ times => times + 1);
    listeners.add(listener);
    return () => listeners.delete(listener);
  }, []);
  return page;
}

/** @param {string} typed */
export function setToken(typed) {
  const token = typed.replace(/^\s*Bearer\s+/i, '').replace(/[^\x21-\x7e]/g, ''); // tokens pasted from chat tools may contain invisible characters
  if (token) sessionStorage.setItem(TOKEN, token);
  else sessionStorage.removeItem(TOKEN);
  setPage({ needsToken: '' });
}

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

/** Forgets the token, and reloads the page to drop everything that was read with it. */
export function signOut() {
  setToken('');
  location.reload();
}

export const TOKEN_ADVICE = 'After `balsa login`, `balsa token print` shows your token, or an administrator can create one.';

/** Explains why a token was rejected. @param {string} detail the node's message */
function rejection(detail) {
  if (detail.includes('without TLS')) return 'Tokens work only over https://. Replace this token, because it was sent unencrypted.';
  if (detail.includes('issuer')) return `This token was not accepted: ${detail}.`;
  return detail.includes('expired') ? 'Your token has expired.' : 'This token was not accepted. It may be incomplete, revoked, or for another cluster.';
}

/**
 * Sends a request. URLs are relative, so that the console works behind any path.
 * @param {string} target
 * @param {Asking} [asking]
 * @returns {Promise<Response>}
 */
export async function send(target, { method = 'GET', headers = {}, body, signal } = {}) {
  const token = sessionStorage.getItem(TOKEN);
  // With this header, a 401 has no challenge for which the browser would show its own prompt.
  const all = { ...headers, 'X-Requested-With': 'console', ...token && { Authorization: `Bearer ${token}` } };
  const response = await fetch(`../${target}`, { method, headers: all, body, signal, cache: 'no-store' });
  if (response.status === 401) {
    const { code, detail } = await response.clone().json().catch(() => ({}));
    let why = `This cluster requires a token. ${TOKEN_ADVICE}`;
    if (token) why = rejection(detail ?? '');
    else if (code === 'credentials_invalid') why = `${rejection(detail ?? '')} If a proxy signs you in, reload the page.`;
    // A late response to a request with an earlier token says nothing about the current one.
    if (token === sessionStorage.getItem(TOKEN)) setPage({ needsToken: why });
  }
  return response;
}

/**
 * Sends a request and reads the whole response.
 * @param {string} target
 * @param {Asking & { quiet?: boolean }} [asking] `quiet` keeps the request out of the page's footer
 * @returns {Promise<Answer>}
 */
export async function ask(target, asking = {}) {
  if (!asking.quiet) setPage({ request: { target, ...asking } });
  const response = await send(target, asking);
  const text = await response.text();
  const isProblem = response.headers.get('content-type')?.startsWith('application/problem+json');
  const problem = isProblem ? JSON.parse(text) : null;
  if (problem && response.status === 401) problem.detail = 'Sign in to continue.';
  return { status: response.status, headers: response.headers, text, problem };
}

/**
 * Sends a write, and retries it with the same Idempotency-Key until its outcome is known or `WRITE_TRIES_MS` has passed.
 * @param {string} target
 * @param {Asking} asking
 * @returns {Promise<Answer>}
 */
export async function write(target, asking) {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  const key = Array.from(bytes, byte => byte.toString(16).padStart(2, '0')).join('');
  const begun = Date.now();
  let isDoubtful = false; // an earlier attempt may have been applied, even if a later one reports `not_applied`
  for (let wait = 300; ; wait = Math.min(2 * wait, 5_000)) {
    const answer = await ask(target, { ...asking, headers: { ...asking.headers, 'Idempotency-Key': key } }).catch(() => null);
    const isKnown = answer && (answer.status < 500 || answer.status === 507 || !isDoubtful && Date.now() - begun > 10_000 && answer.problem?.outcome === 'not_applied');
    if (answer && isKnown) return answer;
    isDoubtful ||= answer?.problem?.outcome !== 'not_applied';
    if (Date.now() - begun > WRITE_TRIES_MS) throw new Error('The node is not responding, so it is unknown whether this was saved. Check the value before you try again.');
    await new Promise(resolve => setTimeout(resolve, wait));
  }
}

/** @param {string} key */
export const path = key => key.split('/').map(encodeURIComponent).join('/');
/** Returns whether a key has `.` or `..` segments, which browsers resolve in URLs even if they are percent-encoded. @param {string} key */
export const isChangedByBrowsers = key => key.split('/').some(part => part === '.' || part === '..');

/** @param {number} number */
export const count = number => number.toLocaleString('en');
/** Formats a duration as the CLI does. @param {number} ms */
export function span(ms) {
  const s = Math.floor(ms / 1000);
  return s < 90 ? `${s} s` : s < 5400 ? `${Math.round(s / 60)} min` : s < 172800 ? `${Math.round(s / 3600)} h` : `${Math.round(s / 86400)} days`;
}

const UNITS = Object.entries({ GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10 });
/** Formats a number of bytes as the CLI does. @param {number} bytes */
export function size(bytes) {
  const [name, unit] = UNITS.find(([, unit]) => bytes >= unit) ?? [];
  if (!unit) return `${bytes} B`;

  // Rust rounds a tie to the even digit, and JavaScript rounds it up.
  const tenths = 10 * bytes / unit;
  const rounded = tenths % 2 === 0.5 ? Math.floor(tenths) : Math.round(tenths);
  return `${(rounded / 10).toFixed(1)} ${name}`;
}

/** Formats a time of day. Like the CLI, the console shows and reads all times in UTC. @param {number} ms */
export const clock = ms => `${new Date(ms).toISOString().slice(11, 19)} UTC`;
/** Formats a date and time with milliseconds, so that `--at` selects one revision. @param {number} ms */
export const timestamp = ms => `${new Date(ms).toISOString().slice(0, 23).replace('T', ' ')} UTC`;

const SECRET = /passw|pass\b|pwd|secret|token|credential|private|(api|access|[._-])key|:\/\/[^/\s:]*:[^/\s]*@/i;
/** Returns whether a key or any of its values suggests a secret. @param {...(string | null | undefined)} texts */
export const looksSecret = (...texts) => texts.some(text => SECRET.test(text ?? ''));

const HIDDEN = /([\u0000-\u001f\u007f-\u009f\u200e\u200f\u202a-\u202e\u2066-\u2069])/;
/** @param {string} sign */
const escaped = sign => ({ '\n': '\\n', '\t': '\\t' })[sign] ?? `\\u${sign.charCodeAt(0).toString(16).padStart(4, '0')}`;
/** Renders text with control characters and bidirectional marks as visible escapes. @param {string} text */
export const visible = text => text.split(HIDDEN).map((part, index) => (index % 2 ? html`<i class="sign">${escaped(part)}</i>` : part));
/** Escapes control characters and bidirectional marks like `visible`, but returns a string. @param {string} text */
export const plain = text => text.split(HIDDEN).map((part, index) => (index % 2 ? escaped(part) : part)).join('');
/** Quotes text for a POSIX shell. @param {string} text */
export const quoted = text => `'${text.replaceAll("'", "'\\''")}'`;

/** The longest body that a curl command contains. */
const INLINE_BODY_MAX = 10_000;

/**
 * Returns a request as a curl command. It takes the credentials from the CLI's variables, and a binary or long body from the file `body`.
 * @param {Asking & { target: string }} request
 */
export function curl({ target, method = 'GET', headers = {}, body }) {
  const words = method === 'GET' ? ['curl'] : ['curl', '-X', method];
  if (location.protocol === 'https:') words.push('${BALSA_CA:+--cacert} ${BALSA_CA:+"$BALSA_CA"}');
  if (hasToken()) words.push('-H "Authorization: Bearer $BALSA_TOKEN"');
  // With the page's Idempotency-Key, the node would only replay its earlier response.
  for (const [name, value] of Object.entries(headers)) if (name !== 'Idempotency-Key') words.push('-H', quoted(`${name}: ${value}`));
  if (body !== undefined) words.push(typeof body === 'string' && body.length <= INLINE_BODY_MAX ? `--data-raw ${quoted(body)}` : '--data-binary @body');
  return [...words, quoted(new URL(`../${target}`, location.href).href)].join(' ');
}

/** @param {string} text @param {string} [action] @param {() => void} [act] */
export function toast(text, action, act) {
  const shown = { text, action, act };
  setPage({ toast: shown });
  setTimeout(() => page.toast === shown && setPage({ toast: null }), action ? 12_000 : 3_000);
}

/** @param {string} text */
export function copy(text) {
  const done = () => toast('Copied.');
  if (navigator.clipboard) return void navigator.clipboard.writeText(text).then(done);
  // The Clipboard API requires a secure context, so fall back to `execCommand` over plain HTTP.
  const field = Object.assign(document.createElement('textarea'), { value: text });
  document.body.append(field);
  field.select();
  if (document.execCommand('copy')) done();
  field.remove();
}

/** Shows a shell command with a Copy button. @param {{ run: string }} props */
export const Command = ({ run }) => html`<div class="cmd"><code tabindex="0">${plain(run)}</code>
  <button class="button quiet" aria-label="Copy the command" onClick=${() => copy(run)}>Copy</button></div>`;

/**
 * Shows its children. If they are secret or all values are hidden, shows a button that reveals them.
 * @param {{ isSecret?: boolean, children?: any }} props
 */
export function Concealed({ isSecret, children }) {
  const { hidesValues } = usePage(), [isRevealed, setRevealed] = useState(false);
  useEffect(() => setRevealed(false), [hidesValues]);
  return (hidesValues || isSecret) && !isRevealed ? html`<button class="button" onClick=${() => setRevealed(true)}>Reveal this value</button>` : children;
}

/** Shows an inline error message. @param {{ why: string }} props */
export const Wrong = ({ why }) => why ? html`<p class="wrong-box" role="alert">${visible(why)}</p>` : null;

/** Opens a modal dialog. When the user confirms, `onYes` receives the typed text. @param {{ title: string, text?: any, action?: string, expect?: string, field?: { label: string, value?: string, isSecret?: boolean }, onYes?: (typed: string) => void }} question */
export const askPerson = question => setPage({ dialog: question });

export function Dialog() {
  const { dialog } = usePage();
  const box = useRef(null), [typed, setTyped] = useState('');
  useEffect(() => {
    setTyped(dialog?.field?.value ?? '');
    if (dialog) /** @type {any} */ (box.current)?.showModal();
  }, [dialog]);
  if (!dialog) return null;
  const { title, text, action, field, expect, onYes } = dialog;
  const close = () => setPage({ dialog: null });
  const submit = (/** @type {Event} */ event) => { event.preventDefault(); close(); onYes?.(typed); };
  return html`<dialog ref=${box} onClose=${close} aria-labelledby="asked">
    <h2 id="asked">${title}</h2>
    <form onSubmit=${submit}>
      ${typeof text === 'string' ? html`<p class="said">${visible(text)}</p>` : text}
      ${field && html`<label class="asked-for">${field.label}<input class="field mono" type=${field.isSecret ? 'password' : 'text'} autocomplete="off" value=${typed} onInput=${(/** @type {any} */ event) => setTyped(event.target.value)} autofocus /></label>`}
      <div class="row">
        ${action && html`<button class=${'button ' + (expect === undefined ? 'main' : 'danger')} disabled=${expect !== undefined && typed !== expect}>${action}</button>`}
        <button type="button" class="button" onClick=${close}>${action ? 'Cancel' : 'Close'}</button>
      </div>
    </form></dialog>`;
}

/**
 * Calls `work` every `ms` milliseconds while the page is visible. If `work` throws, marks the node as lost and retries with backoff.
 * @param {() => Promise<void>} work
 * @param {number} ms
 * @param {any[]} inputs
 */
export function useTicking(work, ms, inputs) {
  useEffect(() => {
    let isOver = false, failures = 0, timer = 0;
    const turn = async () => {
      clearTimeout(timer);
      if (isOver || document.hidden) return;
      try {
        await work();
        failures = 0;
        if (page.lostAt) setPage({ lostAt: 0 });
      } catch {
        failures++;
        if (!page.lostAt && !isOver) setPage({ lostAt: Date.now() });
      }
      if (!isOver) timer = setTimeout(turn, failures ? [1_000, 2_000, 5_000][Math.min(failures, 3) - 1] : ms);
    };
    turn();
    document.addEventListener('visibilitychange', turn);
    return () => { isOver = true; clearTimeout(timer); document.removeEventListener('visibilitychange', turn); };
  }, inputs);
}

/**
 * Yields the events of a bounded watch. Event data is not parsed, so that numbers keep their precision.
 * @param {string} query
 * @returns {AsyncGenerator<{ kind: string, data: string }>}
 */
export async function* watch(query) {
  const response = await send(`v1/watch?${query}`);
  if (!response.ok || !response.body) throw Object.assign(new Error('watch'), { problem: await response.json().catch(() => null) });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ''; ;) {
    const { value, done } = await reader.read();
    if (done) return;
    const blocks = (rest + value).split('\n\n');
    rest = blocks.pop() ?? '';
    for (const block of blocks) {
      /** @param {string} name */
      const field = name => block.split('\n').filter(line => line.startsWith(name + ':')).map(line => line.slice(name.length + 1).replace(/^ /, '')).join('\n');
      if (field('event')) yield { kind: field('event'), data: field('data') };
    }
  }
}

/** What all views share: how they ask the node, and how they show text of users. Nothing here or elsewhere parses HTML. */
import { html, useEffect, useRef, useState } from './preact.js';

/** @typedef {{ detail: string, code: string, status: number, outcome?: string, current_revision?: number, oldest_revision?: number }} Problem */
/** @typedef {{ status: number, headers: Headers, text: string, problem: Problem | null }} Answer */
/** @typedef {{ method?: string, headers?: Record<string, string>, body?: string | Blob, signal?: AbortSignal }} Asking */

/** @typedef {{ view: string, key: string, tab: string, search: string, at: string }} Place */

const TOKEN = 'balsa-token';
/** How long a write whose outcome is unknown is repeated. */
const WRITE_TRIES_MS = 60_000;

/** What people type may have a percent sign of its own. @param {string} text */
function decoded(text) {
  try { return decodeURIComponent(text); } catch { return text; }
}

/** `#/keys/shop/config?tab=history` @returns {Place} */
export function place() {
  const [path, query] = location.hash.slice(2).split('?');
  const [view, ...key] = path.split('/');
  const more = Object.fromEntries(new URLSearchParams(query));
  return { view: ['keys', 'locks'].includes(view) ? view : 'cluster', key: decoded(key.join('/')), tab: more.tab ?? 'value', search: more.search ?? '', at: more.at ?? '' };
}

/** Goes on from the present place. @param {Partial<Place>} change @param {boolean} [isSmall] going back leaves it out */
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

/** What concerns the whole page. */
export const page = { request: 'v1/cluster', method: 'GET', lostAt: 0, needsToken: '', toast: /** @type {Toast | null} */ (null), dialog: /** @type {any} */ (null) };
/** @typedef {{ text: string, action?: string, act?: () => void }} Toast */
/** @type {Set<() => void>} */
const listeners = new Set();

/** @param {Partial<typeof page>} part */
export function setPage(part) {
  Object.assign(page, part);
  for (const listener of listeners) listener();
}

/** Draws the component again when something that concerns the whole page changes. */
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
  const token = typed.replace(/[^\x21-\x7e]/g, ''); // chats add what nobody sees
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

/**
 * Sends a request. URLs are relative, so that the console works behind any path.
 * @param {string} target
 * @param {Asking} [asking]
 * @returns {Promise<Response>}
 */
export async function send(target, { method = 'GET', headers = {}, body, signal } = {}) {
  const token = sessionStorage.getItem(TOKEN);
  const all = token ? { ...headers, Authorization: `Bearer ${token}` } : headers;
  const response = await fetch(`../${target}`, { method, headers: all, body, signal, cache: 'no-store' });
  if (response.status === 401) {
    const why = await response.clone().json().then(problem => problem.detail, () => '');
    setPage({ needsToken: why || 'The cluster has to know who asks.' });
  }
  return response;
}

/**
 * Sends a request and reads its whole answer.
 * @param {string} target
 * @param {Asking & { quiet?: boolean }} [asking] `quiet`: it is not shown at the foot of the page
 * @returns {Promise<Answer>}
 */
export async function ask(target, asking = {}) {
  if (!asking.quiet) setPage({ request: target, method: asking.method ?? 'GET' });
  const response = await send(target, asking);
  const text = await response.text();
  const isProblem = response.headers.get('content-type')?.startsWith('application/problem+json');
  return { status: response.status, headers: response.headers, text, problem: isProblem ? JSON.parse(text) : null };
}

/**
 * Writes, again and again with the same Idempotency-Key until the outcome is known.
 * @param {string} target
 * @param {Asking} asking
 * @returns {Promise<Answer>}
 */
export async function write(target, asking) {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  const key = Array.from(bytes, byte => byte.toString(16).padStart(2, '0')).join('');
  const begun = Date.now();
  let isDoubtful = false; // an earlier attempt may have been applied, whatever a later one says of itself
  for (let wait = 300; ; wait = Math.min(2 * wait, 5_000)) {
    const answer = await ask(target, { ...asking, headers: { ...asking.headers, 'Idempotency-Key': key } }).catch(() => null);
    const isKnown = answer && (answer.status < 500 || answer.status === 507 || !isDoubtful && Date.now() - begun > 10_000 && answer.problem?.outcome === 'not_applied');
    if (answer && isKnown) return answer;
    isDoubtful ||= answer?.problem?.outcome !== 'not_applied';
    if (Date.now() - begun > WRITE_TRIES_MS) throw new Error('Nobody knows yet whether this was saved: no node answers. Look at the value before you try again.');
    await new Promise(resolve => setTimeout(resolve, wait));
  }
}

/** @param {string} key */
export const path = key => key.split('/').map(encodeURIComponent).join('/');
/** Browsers change such names in URLs, however they are written. @param {string} key */
export const isChangedByBrowsers = key => key.split('/').some(part => part === '.' || part === '..');

/** @param {number} number */
export const count = number => number.toLocaleString('en');
/** @param {number} ms */
export function span(ms) {
  const s = Math.round(ms / 1000);
  return s < 90 ? `${s} s` : s < 5400 ? `${Math.round(s / 60)} min` : s < 172800 ? `${Math.round(s / 3600)} h` : `${Math.round(s / 86400)} days`;
}
/** @param {number} bytes */
export const size = bytes => bytes < 1e3 ? `${bytes} bytes` : bytes < 1e6 ? `${(bytes / 1e3).toFixed(1)} KB` : bytes < 1e9 ? `${(bytes / 1e6).toFixed(1)} MB` : `${(bytes / 1e9).toFixed(bytes < 1e10 ? 2 : 0)} GB`;
/** @param {number} ms */
export const clock = ms => new Date(ms).toLocaleTimeString('en-GB');

const HIDDEN = /([\u0000-\u001f\u007f-\u009f\u200e\u200f\u202a-\u202e\u2066-\u2069])/;
/** @param {string} sign */
const escaped = sign => ({ '\n': '\\n', '\t': '\\t' })[sign] ?? `\\u${sign.charCodeAt(0).toString(16).padStart(4, '0')}`;
/** Control characters and marks that turn text around are shown, not obeyed. @param {string} text */
export const visible = text => text.split(HIDDEN).map((part, index) => (index % 2 ? html`<i class="sign">${escaped(part)}</i>` : part));
/** The same as plain text. @param {string} text */
export const plain = text => text.split(HIDDEN).map((part, index) => (index % 2 ? escaped(part) : part)).join('');
/** As a shell takes it. @param {string} text */
export const quoted = text => `'${text.replaceAll("'", "'\\''")}'`;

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
  // Without TLS, browsers have no clipboard but this.
  const field = Object.assign(document.createElement('textarea'), { value: text });
  document.body.append(field);
  field.select();
  if (document.execCommand('copy')) done();
  field.remove();
}

/** A command to copy. @param {{ run: string }} props */
export const Command = ({ run }) => html`<div class="cmd"><code tabindex="0">${plain(run)}</code>
  <button class="button quiet" aria-label="Copy the command" onClick=${() => copy(run)}>Copy</button></div>`;

/** What went wrong, at the place where it happened. @param {{ why: string }} props */
export const Wrong = ({ why }) => why ? html`<p class="wrong-box" role="alert">${visible(why)}</p>` : null;

/** Asks something. `onYes` is called with what was typed. @param {{ title: string, text?: any, action?: string, expect?: string, field?: { label: string, value?: string, isSecret?: boolean }, onYes?: (typed: string) => void }} question */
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
 * Calls `work` now and then while the page is seen, and says when the node is lost.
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
 * The events of a watch that ends. Data stays text, so that no number in it changes.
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

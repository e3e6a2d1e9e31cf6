/** The console's shell: navigation, keyboard shortcuts, the token prompt, and the banner for a lost connection. */
import { html, render, useEffect, useState } from './preact.js';
import { Cluster } from './cluster.js';
import { Dialog, Rights, TOKEN_ADVICE, ask, askPerson, clock, copy, curl, go, hasToken, nameCluster, page, place, plain, preference, setPage, setToken, signOut, usePage, visible } from './kit.js';

const NAMES = /** @type {Record<string, string>} */ ({ cluster: 'Cluster', keys: 'Keys', changes: 'Changes', locks: 'Locks', load: 'Load', limits: 'Limits', access: 'Access' });
/** How often to read the user's permissions, which an administrator may change at any time. */
const RIGHTS_INTERVAL_MS = 5_000;
/** Imports a module. Each retry uses a new URL, because browsers may cache a failed import. @param {string} file @param {number} tries @returns {Promise<any>} */
const load = (file, tries) => import(tries ? `${file}?again=${tries}` : file);
/** Views that are loaded lazily, when they are first opened. @type {Record<string, (tries: number) => Promise<any>>} */
const OTHERS = { keys: tries => load('./keys.js', tries).then(found => found.Keys), changes: tries => load('./changes.js', tries).then(found => found.Changes), locks: tries => load('./locks.js', tries).then(found => found.Locks), load: tries => load('./load.js', tries).then(found => found.Load), limits: tries => load('./limits.js', tries).then(found => found.Limits), access: tries => load('./access.js', tries).then(found => found.Access) };

function toggleScheme() {
  const root = document.documentElement;
  const isDark = (root.dataset.theme ?? (matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light')) === 'dark';
  root.dataset.theme = isDark ? 'light' : 'dark';
  preference('theme', root.dataset.theme);
}

function toggleValues() {
  preference('values', page.hidesValues ? 'shown' : 'hidden');
  setPage({ hidesValues: !page.hidesValues });
}

const keyboard = () => askPerson({
  title: 'Keyboard shortcuts',
  text: html`<dl>${[['/', 'find a key'], ['g c, g k, g l', 'cluster, keys, locks'], ['arrows, Enter', 'navigate the key tree'], ['Ctrl S', 'save the value'], ['?', 'this list']]
    .map(([keys, text]) => html`<dt><kbd>${keys}</kbd></dt><dd>${text}</dd>`)}</dl>`,
});

/**
 * Keeps `page.rights` up to date, and returns the user's name. Returns null until the first request has finished.
 * @param {number} turn counts the tokens that the user has entered
 */
function useCaller(turn) {
  const { needsToken, lostAt } = page;
  const [caller, setCaller] = useState({ turn: -1, name: '' });
  useEffect(() => {
    if (needsToken) return;
    let isOver = false;
    const read = async () => {
      const answer = await ask('v1/whoami', { quiet: true }).catch(() => null);
      if (isOver) return;
      // The views open even without an answer, and then report the failure of their own requests.
      if (answer?.status !== 200) return setCaller(had => (had.turn === turn ? had : { turn, name: '' }));

      const found = JSON.parse(answer.text);
      setPage({ rights: new Rights(found) });
      // Without a token in this tab, a proxy may still have signed the user in.
      const isSignedIn = hasToken() || !['anonymous', 'local'].includes(found.name);
      setCaller({ turn, name: isSignedIn ? found.name : '' });
    };
    read();
    const timer = setInterval(() => document.hidden || read(), RIGHTS_INTERVAL_MS);
    return () => { isOver = true; clearInterval(timer); };
  }, [turn, needsToken, lostAt]);
  return caller.turn === turn ? caller.name : null;
}

function App() {
  const [at, setAt] = useState(place());
  const [views, setViews] = useState(/** @type {Record<string, any>} */ ({ cluster: Cluster }));
  const { cluster: name, lostAt, needsToken, toast, dialog } = usePage(), [turn, setTurn] = useState(0);
  useEffect(() => {
    const moved = () => setAt(place());
    let goes = false;
    const typed = (/** @type {KeyboardEvent} */ event) => {
      if (/** @type {HTMLElement} */ (event.target).matches?.('input, textarea, select') || event.ctrlKey || event.metaKey || event.altKey || page.dialog) return;
      const view = /** @type {Record<string, string>} */ ({ c: 'cluster', k: 'keys', l: 'locks' })[event.key];
      if (goes && view) go({ view, key: '', tab: 'value', search: '' });
      else if (event.key === '/') { /** @type {HTMLElement | null} */ (document.querySelector('.find input'))?.focus(); event.preventDefault(); }
      else if (event.key === '?') keyboard();
      goes = event.key === 'g';
    };
    addEventListener('hashchange', moved);
    addEventListener('keydown', typed);
    return () => { removeEventListener('hashchange', moved); removeEventListener('keydown', typed); };
  }, []);
  useEffect(() => {
    document.title = `${NAMES[at.view]}${name ? `, ${name}` : ''} (Balsa)`;
  }, [at.view, name]);
  useEffect(() => {
    if (views[at.view]) return;
    let timer = 0, tries = 0;
    const load = () => OTHERS[at.view](tries++).then(found => { setViews(had => ({ ...had, [at.view]: found })); setPage({ lostAt: 0 }); }, () => {
      setPage({ lostAt: page.lostAt || Date.now() });
      timer = setTimeout(load, 2_000);
    });
    load();
    return () => clearTimeout(timer);
  }, [at.view]);
  const user = useCaller(turn);
  useEffect(() => {
    // After a lost connection, a port-forward may lead to another cluster. The Cluster view reads the name itself.
    if (needsToken || lostAt || at.view === 'cluster') return;
    const read = () => ask('v1/cluster', { quiet: true }).then(answer => nameCluster(JSON.parse(answer.text))).catch(() => {});
    read();
    const timer = setInterval(read, 10_000);
    return () => clearInterval(timer);
  }, [turn, needsToken, lostAt, at.view]);
  const askToken = () => askPerson({ title: 'Sign in', text: `${needsToken || TOKEN_ADVICE} The token is stored only in this browser tab.`, field: { label: 'Token', isSecret: true }, action: 'Continue', onYes: typed => { setToken(typed); setTurn(turn + 1); } });
  useEffect(() => { if (needsToken && !page.dialog) askToken(); }, [needsToken]);

  // All views but Cluster choose their requests by the user's rights. They wait for them, and start again when they change.
  const needsRights = at.view !== 'cluster';
  const View = needsRights && user === null ? null : views[at.view];
  const viewKey = needsRights ? JSON.stringify([turn, page.rights]) : turn;
  // The views offer a visitor only what the role anonymous allows, so no rejected request would prompt for a token.
  const canSignIn = user === '' && !page.rights.isAdmin && !hasToken() && !needsToken;
  return html`
    <header class="top"><div>
      <a class="brand" href="#/cluster"><svg viewBox="0 0 26 20" aria-hidden="true">${[1, 7.5, 14].map(y => html`<rect x="0" y=${y} width="26" height="5" rx="2.5" fill="var(--wood-2)" />`)}${[5, 19].map(x => html`<rect x=${x} y="0" width="2" height="20" fill="var(--deep)" />`)}</svg>Balsa</a>
      ${name && html`<span class="tag" title="The name of this cluster">${name}</span>`}
      <nav class="nav" aria-label="Views">${Object.entries(NAMES).map(([view, text]) => html`<a href=${`#/${view}`} aria-current=${view === at.view ? 'page' : undefined}>${text}</a>`)}</nav>
      <div class="find"><input class="field" type="search" value=${at.search} placeholder="Find keys…" aria-label="Find keys by a part of their name"
        onInput=${(/** @type {any} */ event) => go({ view: 'keys', key: '', search: event.target.value }, at.view === 'keys' && at.search !== '')} /><kbd aria-hidden="true">/</kbd></div>
      ${user && !needsToken && html`<span class="soft">Signed in as ${visible(user)}</span>`}
      ${canSignIn && html`<button class="button quiet" onClick=${askToken}>Sign in</button>`}
      ${hasToken() && html`<button class="button quiet" onClick=${signOut}>Sign out</button>`}
      <button class="button quiet" onClick=${toggleValues}>${page.hidesValues ? 'Show' : 'Hide'} values</button>
      <button class="button quiet" aria-label="Toggle dark mode" title="Toggle dark mode" onClick=${toggleScheme}>◐</button>
    </div></header>
    ${lostAt ? html`<div class="lost" role="alert">No response from this node since ${clock(lostAt)}. Retrying. If you use a port-forward, restart it.</div>` : null}
    ${needsToken && !dialog ? html`<div class="lost" role="alert">${needsToken} <button class="button" onClick=${askToken}>Enter a token</button></div>` : null}
    <main tabindex="-1">${View ? html`<${View} key=${viewKey} place=${at} />` : null}</main>
    <footer class="foot"><div><span>Last request</span><code>${plain(curl(page.hidesValues && page.request.body ? { ...page.request, body: '…' } : page.request))}</code><button class="button quiet" onClick=${() => copy(curl(page.request))}>Copy</button><button class="button quiet push" onClick=${keyboard}>Keyboard</button></div></footer>
    ${toast && html`<div class="toast" role="status">${toast.text}${toast.action && html`<button onClick=${() => { setPage({ toast: null }); toast.act?.(); }}>${toast.action}</button>`}</div>`}
    <${Dialog} />`;
}

const theme = preference('theme');
if (theme) document.documentElement.dataset.theme = theme;
render(html`<${App} />`, document.body);

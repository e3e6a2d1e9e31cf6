/** The console's shell: the header, the current view, the footer and the keyboard shortcuts. */
import { html, render, useEffect, useLayoutEffect } from './preact.js';
import { Account, askForToken } from './account.js';
import { Notices } from './actions.js';
import { Cluster } from './cluster.js';
import { Dialog, ask } from './dialog.js';
import { plain, prose, visible } from './format.js';
import { Problems, useLoader } from './loader.js';
import { preferences, toggleTheme, toggleValues } from './preferences.js';
import { NO_SELECTION, claimHistoryEntry, go, place } from './route.js';
import { hasSuspendedDrafts, identify, redraw, session, signIn, useRedraw } from './session.js';
import { copy, curl } from './widgets.js';

/** The views' names by their route. */
const VIEW_NAMES = new Map(['Cluster', 'Keys', 'Changes', 'Locks', 'Load', 'Limits', 'Access'].map(name => [name.toLowerCase(), name]));

/** The views that have been loaded, by their name. @type {Record<string, (props: any) => any>} */
const views = { Cluster };
/** The stand-in for the other views. */
let Placeholder = () => html`<p class="soft spaced">Loading…</p>`;

/** Loads the other views. Their many files would otherwise delay the first picture. */
async function loadViews() {
  try {
    Object.assign(views, await import('./views.js'));
  } catch {
    // A browser never repeats a failed import.
    Placeholder = () => html`<p class="spaced" role="alert">The node did not send this view. Reload the page.</p>`;
  }
  redraw();
}

function App() {
  useRedraw();
  return html`<${session.needsToken ? SignIn : Console} key=${session.id} />`;
}

/** The page while the user has no valid token. It shows nothing of the previous user. */
function SignIn() {
  useLayoutEffect(() => {
    document.title = 'Sign in (Balsa)';
    askForToken();
  }, []);
  return html`<header class="top"><div><${Brand} /></div></header>
    <main tabindex="-1"><h1 class="spaced">Sign in to continue.</h1><p class="soft">${prose(session.needsToken)}</p>
      <div class="row under"><button class="button main" onClick=${askForToken}>Enter a token</button>
        ${!hasSuspendedDrafts() && html`<button class="button" onClick=${() => signIn('')}>Try without a token</button>`}</div></main><${Dialog} />`;
}

function Console() {
  if (session.user !== null) claimHistoryEntry(session.user);
  const at = place();
  const route = VIEW_NAMES.has(at.view) ? at.view : 'cluster';
  const viewName = /** @type {string} */ (VIEW_NAMES.get(route));
  const View = views[viewName] ?? Placeholder;

  // An administrator may change the user's permissions at any time.
  useLoader(async reader => {
    identify(await reader.json('v1/whoami'));
  }, { intervalMs: 5_000, isQuiet: true });

  // For a visitor without any permission, this request also brings up the prompt for a token.
  const isKnown = session.user !== null;
  const rights = JSON.stringify(session.rights);
  const { data: clusterName } = useLoader(async reader => {
    const { name, cluster } = isKnown ? await reader.json('v1/cluster') : {};
    return /** @type {string | undefined} */ (name ?? (cluster && `cluster ${cluster.slice(0, 8)}`));
  }, { intervalMs: Infinity, subject: [isKnown, rights], isQuiet: true });
  useEffect(() => {
    document.title = `${viewName}${clusterName ? `, ${clusterName}` : ''} (Balsa)`;
  }, [viewName, clusterName]);
  useEffect(() => {
    if (!views[viewName]) loadViews();
  }, [viewName]);

  // A view chooses its requests by the user's rights, so it starts again when they change, or when the cluster does.
  const viewKey = [route, rights, session.cluster].join();
  const request = session.lastRequest;
  return html`
    <div class="pinned"><header class="top"><div>
      <${Brand} />
      ${clusterName && html`<span class="tag" title="The name of this cluster">${visible(clusterName)}</span>`}
      <nav class="nav" aria-label="Views">${[...VIEW_NAMES].map(([id, name]) => html`<a href=${`#/${id}`} aria-current=${id === route ? 'page' : undefined}>${name}</a>`)}</nav>
      <div class="find"><input class="field" type="search" value=${isKnown ? at.search : ''} placeholder="Find keys…" aria-label="Find keys by a part of their name"
        onInput=${(/** @type {any} */ event) => search(event.target.value)} /><kbd aria-hidden="true">/</kbd></div>
      <${Account} />
      <button class="button quiet" onClick=${() => { toggleValues(); redraw(); }}>${preferences.hidesValues ? 'Show' : 'Hide'} values</button>
      <button class="button quiet" aria-label="Toggle dark mode" title="Toggle dark mode" onClick=${toggleTheme}>◐</button>
    </div></header><div class="alerts"><${Problems} /></div></div>
    <main tabindex="-1">${isKnown && html`<${View} key=${viewKey} place=${at} onShown=${loadViews} />`}</main>
    <${Notices} />
    <footer class="foot"><div><span>Last request</span><code>${plain(curl(preferences.hidesValues && request.body ? { ...request, body: '…' } : request))}</code>
      <button class="button quiet" onClick=${() => copy(curl(request))}>Copy</button><button class="button quiet push" onClick=${showShortcuts}>Keyboard</button></div></footer>
    <${Dialog} />`;
}

const Brand = () => html`<a class="brand" href="#/cluster"><svg viewBox="0 0 26 20" aria-hidden="true">
  ${[1, 7.5, 14].map(y => html`<rect x="0" y=${y} width="26" height="5" rx="2.5" fill="var(--wood-2)" />`)}
  ${[5, 19].map(x => html`<rect x=${x} y="0" width="2" height="20" fill="var(--deep)" />`)}</svg>Balsa</a>`;

/** Shows the keys that match a text. Only the first letter adds an entry to the browser's history. @param {string} text */
function search(text) {
  const before = place();
  go({ view: 'keys', key: '', search: text }, before.view === 'keys' && before.search !== '');
}

const SHORTCUTS = {
  '/': 'find a key',
  'g c, g k, g l': 'cluster, keys, locks',
  'arrows, Enter': 'navigate the key tree',
  'Ctrl S': 'save the value',
  'g m': 'the newest message',
  '?': 'this list',
};
const showShortcuts = () => ask({ title: 'Keyboard shortcuts', text: html`<dl>${Object.entries(SHORTCUTS).map(([keys, text]) => html`<dt><kbd>${keys}</kbd></dt><dd>${text}</dd>`)}</dl>` });

let previousKey = '';
addEventListener('keydown', event => {
  if (session.question || session.needsToken) return;

  const focus = (/** @type {string} */ selector) => {
    /** @type {HTMLElement | null} */ (document.querySelector(selector))?.focus();
    event.preventDefault();
  };
  const isTyping = /** @type {HTMLElement} */ (event.target).matches?.('input, textarea, select');
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;

  const view = /** @type {Record<string, string>} */ ({ c: 'cluster', k: 'keys', l: 'locks' })[event.key];
  if (previousKey === 'g' && view) go({ ...NO_SELECTION, view });
  else if (previousKey === 'g' && event.key === 'm') focus('.toast:last-child button');
  else if (event.key === '/') focus('.find input');
  else if (event.key === '?') showShortcuts();
  previousKey = event.key;
});
addEventListener('hashchange', redraw);

// If the focused element is removed, the closest one that remains gets the focus, so that the keyboard keeps its place.
/** @type {HTMLElement[]} */
let focusPath = [];
addEventListener('focusin', event => { focusPath = event.composedPath().filter(target => target instanceof HTMLElement); });
new MutationObserver(() => {
  if (document.activeElement !== document.body || focusPath[0]?.isConnected !== false) return;

  const closest = focusPath.find(element => element.isConnected && element.closest('main')) ?? document.querySelector('main');
  if (closest && closest.tabIndex < 0) closest.tabIndex = -1;
  closest?.focus({ preventScroll: true });
}).observe(document.body, { childList: true, subtree: true });

render(html`<${App} />`, document.body);

/** The Keys view: a tree of all keys at the current or a past revision, loaded one level at a time. */
import { html, useEffect, useRef, useState } from './preact.js';
import { parts } from './json.js';
import { Matches } from './search.js';
import { readKeys, revert } from './store.js';
import { Key, askForKey } from './value.js';
import { Wrong, ask, askPerson, count, go, looksSecret, plain, send, setPage, toast, usePage, useTicking, visible, write } from './kit.js';

/** @typedef {{ items: { key: string, revision: number, lease?: number, shown?: string }[], folders: { folder: string, keys: number, more?: boolean }[], more: boolean, cursor?: string, revision: number, isOld?: boolean }} Level */
/** @typedef {{ path: string, name: string, depth: number, kind: 'key' | 'folder' | 'more', keys?: string, isOpen?: boolean, ends?: boolean, isReadOnly?: boolean, value?: string }} Row */

const PAGE = 200, ROW_PX = 32;
/** A tree level whose response exceeds this many bytes is shown without values. */
const WITH_VALUES_MAX = 200 << 10;
/** The number of characters in a value's preview. */
const SHOWN = 80;
const MASK = '••••';
/** The prefixes of tree levels that are too large to be shown with values. @type {Set<string>} */
const heavy = new Set();
/** The expanded folders. They are module state, so that they survive switching views. @type {Set<string>} */
const open = new Set();

/** @param {string} prefix @param {string} at @param {string} [cursor] */
async function level(prefix, at, cursor) {
  const query = new URLSearchParams({ prefix, delimiter: '/', limit: String(PAGE), ...(at && { revision: at }), ...(cursor && { cursor }) });
  const target = `v1/kv?${query}`;
  let hasMajority = true;
  if (!heavy.has(prefix)) {
    setPage({ request: { target } });
    const ending = new AbortController(), response = await send(target, { signal: ending.signal, headers: { 'Balsa-Timeout-Ms': '2000' } });
    if (response.ok && Number(response.headers.get('content-length')) <= WITH_VALUES_MAX) {
      const text = await response.text(), found = /** @type {Level} */ (JSON.parse(text));
      // Take previews from the response text, because parsing would reformat numbers.
      parts(Object.fromEntries(parts(text)).items).forEach(([, one], index) => {
        const item = found.items[index];
        const { value } = Object.fromEntries(parts(one));
        item.shown = value && (looksSecret(item.key, value) ? MASK : value.slice(0, SHOWN));
      });
      return found;
    }
    if (response.ok) heavy.add(prefix);
    hasMajority = response.status !== 503;
    ending.abort();
  }
  const answer = hasMajority ? await readKeys(`${target}&keys_only`) : { ...(await ask(`${target}&keys_only&consistency=stale`)), isOld: true };
  if (answer.status !== 200) throw Object.assign(new Error(answer.problem?.detail ?? `The node responded with status ${answer.status}.`), { status: answer.status });
  return /** @type {Level} */ ({ ...JSON.parse(answer.text), isOld: answer.isOld });
}

/** Flattens a tree level and its expanded folders into rows. @param {Map<string, Level>} levels @param {string} prefix @param {number} depth @returns {Row[]} */
function rows(levels, prefix, depth, above = prefix) {
  const shown = levels.get(prefix);
  if (!shown) return [];
  /** @type {Row[]} */
  const folders = shown.folders.map(({ folder, keys, more }) => ({ path: folder, name: folder.slice(above.length), depth, kind: 'folder', keys: count(keys) + (more ? '+' : ''), isOpen: open.has(folder) }));
  /** @type {Row[]} */
  const items = shown.items.map(({ key, lease, shown: value }) => ({ path: key, name: key.slice(above.length), depth, kind: 'key', ends: lease !== undefined, value }));
  const all = [...folders, ...items].sort((a, b) => (a.path < b.path ? -1 : 1)).flatMap(row => (row.kind === 'folder' && row.isOpen ? [row, ...rows(levels, row.path, depth + 1)] : [row]));
  return shown.more ? [...all, { path: prefix, name: 'Show more', depth, kind: 'more' }] : all;
}

/** Returns the folder of a key, with its final slash. @param {string} key */
const folderOf = key => key.slice(0, key.lastIndexOf('/') + 1);

/**
 * Returns the rows for a prefix or a single key that a role grants, as a root of the tree.
 * @param {Map<string, Level>} levels @param {import('./kit.js').Scope} scope @param {import('./kit.js').Rights} rights @returns {Row[]}
 */
function rootRows(levels, { name, isKey }, rights) {
  const root = { path: name, name, depth: 0 };
  if (isKey) return [{ ...root, kind: 'key', isReadOnly: !rights.has('write', name) }];

  const isOpen = open.has(name);
  const children = isOpen ? rows(levels, name, 1, folderOf(name)) : [];
  return [{ ...root, kind: 'folder', isOpen, isReadOnly: rights.scopes('write', name).length === 0 }, ...children];
}

/** @param {{ place: import('./kit.js').Place }} props */
export function Keys({ place }) {
  const { key, search, at, tab } = place, { hidesValues, rights } = usePage();
  // A user who may read only parts of the prefix gets those parts as the roots of the tree.
  const roots = rights.scopes('read', search), seesAll = rights.hasAll('read', search);
  const rootPrefixes = roots.filter(root => !root.isKey).map(root => root.name);
  const [levels, setLevels] = useState(/** @type {Map<string, Level>} */ (new Map())), [why, setWhy] = useState(''), [, again] = useState(0);
  const [top, setTop] = useState(0), [focus, setFocus] = useState('');
  const box = useRef(/** @type {any} */ (null)), wanted = useRef('');
  wanted.current = `${search}\n${at}`;
  const shown = useRef(levels);
  shown.current = levels;
  useEffect(() => { setLevels(new Map()); setTop(0); }, [search, at]);
  const redraw = () => again(/** @param {number} times */ times => times + 1);

  const load = async (/** @type {string} */ prefix, /** @type {string} */ cursor = '') => {
    if (!rights.hasAll('read', prefix)) return;
    const asked = wanted.current, found = await level(prefix, at, cursor);
    if (asked !== wanted.current) return;
    setLevels(/** @param {Map<string, Level>} had */ had => {
      const before = cursor ? had.get(prefix) : undefined;
      return new Map(had).set(prefix, before ? { ...found, items: [...before.items, ...found.items], folders: [...before.folders, ...found.folders] } : found);
    });
  };
  // Expand the folders that contain the selected key.
  useEffect(() => {
    const folders = seesAll ? [] : rootPrefixes.filter(root => key.startsWith(root));
    for (let end = key.indexOf('/', search.length) + 1; end; end = key.indexOf('/', end) + 1) folders.push(key.slice(0, end));
    for (const folder of folders) {
      if (!open.has(folder)) { open.add(folder); load(folder).catch(() => {}); }
    }
  }, [key]);
  /** Returns whether only the first page of a folder is loaded. @param {string} prefix */
  const isShort = prefix => (shown.current.get(prefix)?.items.length ?? 0) + (shown.current.get(prefix)?.folders.length ?? 0) <= PAGE;
  // Refresh the expanded folders periodically.
  useTicking(async () => {
    try {
      await Promise.all([...new Set([...rootPrefixes, ...open])].filter(isShort).filter(prefix => prefix.startsWith(search)).map(prefix => load(prefix)));
      setWhy('');
    } catch (error) {
      if (!(/** @type {any} */ (error).status)) throw error;
      setWhy(/** @type {Error} */ (error).message);
    }
  }, at ? 3_600_000 : 5_000, [search, at]);

  const all = seesAll ? rows(levels, search, 0, '') : roots.flatMap(root => rootRows(levels, root, rights));
  const height = Math.min(all.length, 20) * ROW_PX, from = Math.max(0, Math.min(Math.floor(top / ROW_PX), all.length - 20) - 10), seen = all.slice(from, from + 45);
  const focused = Math.max(0, all.findIndex(row => row.path + row.kind === focus));

  const pick = (/** @type {Row} */ row) => {
    if (row.kind === 'key') return go({ key: row.path, tab: 'value' });
    if (row.kind === 'more') return load(row.path, levels.get(row.path)?.cursor).catch(error => setWhy(error.message));
    if (!open.delete(row.path)) { open.add(row.path); load(row.path).catch(error => setWhy(error.message)); }
    redraw();
  };
  const move = (/** @type {number} */ to) => {
    const row = all[Math.max(0, Math.min(all.length - 1, to))];
    if (!row) return;
    setFocus(row.path + row.kind);
    const place = all.indexOf(row) * ROW_PX, list = box.current;
    if (place < list.scrollTop) list.scrollTop = place;
    if (place + ROW_PX > list.scrollTop + list.clientHeight) list.scrollTop = place + ROW_PX - list.clientHeight;
  };
  useEffect(() => { if (focus && box.current?.contains(document.activeElement)) box.current.querySelector('[tabindex="0"]')?.focus(); }, [focus]);
  const typed = (/** @type {KeyboardEvent} */ event) => {
    const row = all[focused], steps = /** @type {Record<string, number>} */ ({ ArrowDown: 1, ArrowUp: -1, PageDown: 15, PageUp: -15 });
    if (steps[event.key]) move(focused + steps[event.key]);
    else if (event.key === 'Enter' || event.key === ' ' || (event.key === 'ArrowRight' && row?.kind === 'folder' && !row.isOpen) || (event.key === 'ArrowLeft' && row?.isOpen)) { if (row) pick(row); }
    else return;
    event.preventDefault();
  };

  const choose = (/** @type {any} */ event) => {
    if (event.target.value !== 'revision') return go({ at: '' });
    event.target.value = at ? 'at' : '';
    const show = async (/** @type {string} */ typed) => {
      const answer = await ask(`v1/revision?${new URLSearchParams({ at: typed.replaceAll(',', ''), ...(key && { key }) })}`);
      return answer.status === 200 ? go({ at: String(JSON.parse(answer.text).revision) }) : toast(answer.problem?.detail ?? 'The request failed.');
    };
    askPerson({ title: 'Browse a past revision', text: 'A time works too, such as 14:02 (UTC) or 1h ago.', field: { label: 'At revision' }, action: 'Show', onYes: show });
  };
  const folder = folderOf(key) || ([...open].at(-1) ?? '');
  const isFolderVisible = folder !== '' && all.some(row => folder === search || row.kind === 'folder' && row.path === folder);
  const refresh = () => { for (const prefix of [...new Set([...rootPrefixes, folderOf(key)])].filter(isShort)) load(prefix).catch(() => {}); };
  const clear = (/** @type {string} */ prefix) => askPerson({
    title: `Delete ${plain(prefix)}?`, text: 'This deletes all keys with this prefix. They can be restored until the history is compacted. Type the prefix to confirm.', field: { label: 'Folder' }, expect: prefix, action: 'Delete all keys',
    onYes: async () => {
      toast('Deleting …');
      const done = await write(`v1/kv?${new URLSearchParams({ prefix })}`, { method: 'DELETE' }).catch(error => ({ status: 0, text: '', problem: { detail: error.message } }));
      if (done.status !== 200) return setWhy(done.problem?.detail ?? 'The request failed.');
      const { deleted, revisions } = JSON.parse(done.text);
      go({ key: '' });
      refresh();
      const scopes = [{ name: prefix, isKey: false }];
      const restore = () => revert(revisions, scopes, true, () => {}).then(({ denied }) => denied ? Promise.reject(new Error(denied)) : revert(revisions, scopes, false, keys => toast(`Handled ${count(keys)} keys …`)))
        .then(({ totals }) => { toast(`${count(totals.put.count)} keys restored.`); refresh(); }, error => setWhy(error.message));
      toast(`${count(deleted)} keys deleted.`, revisions && 'Restore them', restore);
    },
  });
  return html`<div class=${'keys' + (key ? ' has-key' : '')}>
    <div class="tree"><div class="row"><label><span class="vh">Revision</span><select class="field" value=${at ? 'at' : ''} onChange=${choose}><option value="">Now, live</option>${at && html`<option value="at">At revision ${count(Number(at))}</option>`}<option value="revision">At a revision…</option></select></label>
        <button class="button push" disabled=${at !== '' || rights.editable().length === 0} onClick=${() => askForKey(folder, name => go({ key: name, tab: 'value' }))}>New key</button></div>
      ${rootPrefixes.some(prefix => levels.get(prefix)?.isOld) && html`<p class="old">No quorum is available. This is the node's local data, which may be stale.</p>`}
      ${at && html`<p class="old">You are viewing revision ${count(Number(at))}. It is read-only, but you can restore values from it.</p>`}
      <${Wrong} why=${why} />
      ${!search && roots.length === 0 && html`<p class="none soft">You do not have permission to read any keys.</p>`}
      ${all.length ? html`<div class="rows" ref=${box} style=${{ height: height + 'px' }} onScroll=${(/** @type {any} */ event) => setTop(event.target.scrollTop)}>
        <ul role="tree" aria-label="Keys" style=${{ height: all.length * ROW_PX + 'px' }} onKeyDown=${typed}>${seen.map((row, index) => html`<li key=${row.path + row.kind} role="treeitem" tabindex=${from + index === focused ? 0 : -1} aria-level=${row.depth + 1} aria-expanded=${row.kind === 'folder' ? String(row.isOpen) : undefined} aria-selected=${String(row.path === key && row.kind === 'key')}
          style=${{ '--depth': row.depth, top: (from + index) * ROW_PX + 'px' }} onClick=${() => { setFocus(row.path + row.kind); pick(row); }}>
          <span class="twist" aria-hidden="true">${row.kind === 'folder' ? (row.isOpen ? '▼' : '▶') : ''}</span><span class="name">${row.kind === 'more' ? row.name : row.name ? visible(row.name) : html`<i>the folder's own key</i>`}</span>
          ${row.ends && html`<span class="tag">expires</span>`}${row.isReadOnly && html`<span class="tag">read-only</span>`}<span class="more nums">${row.keys ?? (row.value && (hidesValues ? MASK : visible(row.value)))}</span></li>`)}</ul></div>`
      : !why && levels.has(search) && html`<p class="none soft">${search ? html`No key starts with ${visible(search)}.` : 'There are no keys yet.'}</p>`}
      ${search && html`<${Matches} text=${search} at=${at} />`}
      ${isFolderVisible && !at && rights.hasAll('write', folder) && html`<div class="row below"><button class="button quiet" onClick=${() => clear(folder)}>Delete ${visible(folder)}…</button></div>`}</div>
    ${key ? html`<${Key} key=${`${key}\n${at}`} name=${key} tab=${tab} at=${at} onTab=${(/** @type {string} */ tab) => go({ tab })} onBack=${() => go({ key: '' })} onChange=${refresh} />`
      : html`<div class="item soft aside"><h1 class="vh">Keys</h1>Select a key, or press / and type a part of its name.</div>`}</div>`;
}

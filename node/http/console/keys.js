/** The Keys view: a tree of all keys at the current or a past revision, beside the pane of the selected key. */
import { html, useLayoutEffect, useState } from './preact.js';
import { perform } from './actions.js';
import { withQuery } from './api.js';
import { deleteFolder } from './batches.js';
import { ask } from './dialog.js';
import { count, visible } from './format.js';
import { Key } from './key.js';
import { PAGE, readLevels, rowsOf } from './levels.js';
import { useLoader } from './loader.js';
import { scopeNames } from './rights.js';
import { go } from './route.js';
import { Matches } from './search.js';
import { session } from './session.js';
import { Tree } from './tree.js';

/** @typedef {import('./levels.js').Levels} Levels */
/** @typedef {import('./levels.js').Row} Row */

/** Returns the folder of a key, with its final slash. @param {string} key */
const folderOf = key => key.slice(0, key.lastIndexOf('/') + 1);

/** @param {{ place: import('./route.js').Place }} props */
export function Keys({ place: { key, search, at, tab } }) {
  const { rights, openFolders: open } = session;
  const [expansions, setExpansions] = useState(0);
  const expanded = () => setExpansions(number => number + 1);

  // A user who may read only parts of the prefix gets those parts as the roots of the tree.
  const roots = rights.scopes('read', search), seesAll = rights.hasAll('read', search);
  const rootPrefixes = roots.filter(root => !root.isKey).map(root => root.name);

  // Expand the folders that contain the selected key.
  useLayoutEffect(() => {
    const folders = seesAll ? [] : rootPrefixes.filter(root => key.startsWith(root));
    for (let end = key.indexOf('/', search.length) + 1; end; end = key.indexOf('/', end) + 1) folders.push(key.slice(0, end));

    const closed = folders.filter(folder => !open.has(folder));
    for (const folder of closed) open.set(folder, PAGE);
    if (closed.length) expanded();
  }, [key]);

  const { data: levels } = useLoader(
    (reader, /** @type {Levels | undefined} */ previous) => readLevels(reader, rootPrefixes.filter(root => seesAll || open.has(root)), open, at, previous),
    { intervalMs: at ? Infinity : 3_000, subject: [search, at], triggers: [expansions] },
  );
  const rows = seesAll ? rowsOf(levels ?? new Map(), open, search, 0, '') : roots.flatMap(root => rootRows(levels ?? new Map(), root));

  const pick = (/** @type {Row} */ { kind, path }) => {
    if (kind === 'key') return go({ key: path, tab: 'value' });

    const level = levels?.get(path);
    if (kind === 'more' && level) open.set(path, level.items.length + level.folders.length + PAGE);
    else if (kind === 'folder' && !open.delete(path)) open.set(path, PAGE);
    expanded();
  };
  const chooseRevision = (/** @type {any} */ event) => {
    if (event.target.value === '') return go({ at: '' });

    event.target.value = at ? 'at' : '';
    askForRevision(key);
  };

  const folder = folderOf(key) || ([...open.keys()].at(-1) ?? '');
  const isFolderVisible = folder !== '' && rows.some(row => folder === search || (row.kind === 'folder' && row.path === folder));
  return html`<div class=${`keys${key ? ' has-key' : ''}`}>
    <div class="tree">
      <div class="row"><label><span class="vh">Revision</span><select class="field" value=${at ? 'at' : ''} onChange=${chooseRevision}>
          <option value="">Now</option>${at && html`<option value="at">At revision ${count(Number(at))}</option>`}<option value="revision">At a revision…</option></select></label>
        <button class="button push" disabled=${at !== '' || rights.editable().length === 0} onClick=${() => askForKey(folder)}>New key</button></div>
      ${at && html`<p class="old">You are viewing revision ${count(Number(at))}. It is read-only, but you can restore values from it.</p>`}
      ${!search && roots.length === 0 && html`<p class="none soft">You do not have permission to read any keys.</p>`}
      ${rows.length
        ? html`<${Tree} key=${`${search}\n${at}`} rows=${rows} selected=${key} onPick=${pick} />`
        : levels?.has(search) && html`<p class="none soft">${search ? html`No key starts with ${visible(search)}.` : 'There are no keys yet.'}</p>`}
      ${search && html`<${Matches} key=${`matches ${search}\n${at}`} text=${search} at=${at} />`}
      ${isFolderVisible && !at && rights.hasAll('write', folder) && html`<div class="row below">
        <button class="button quiet" onClick=${() => deleteFolder(folder)}>Delete ${visible(folder)}…</button></div>`}</div>
    ${key
      ? html`<${Key} key=${`${key}\n${at}`} name=${key} tab=${tab} at=${at} />`
      : html`<div class="item soft aside"><h1 class="vh">Keys</h1>Select a key, or press / and type a part of its name.</div>`}</div>`;
}

/** Returns the rows for a prefix or a single key that a role grants. @param {Levels} levels @param {import('./rights.js').Scope} scope @returns {Row[]} */
function rootRows(levels, { name, isKey }) {
  const { rights, openFolders: open } = session;
  const isReadOnly = isKey ? !rights.has('write', name) : rights.scopes('write', name).length === 0;
  const root = { path: name, name, depth: 0, tag: isReadOnly ? 'read-only' : undefined };
  if (isKey) return [{ ...root, id: `key ${name}`, kind: 'key' }];

  const isOpen = open.has(name);
  return [{ ...root, id: `folder ${name}`, kind: 'folder', isOpen }, ...(isOpen ? rowsOf(levels, open, name, 1, folderOf(name)) : [])];
}

/** @param {string} key the selected key, whose kept history may reach further back */
const askForRevision = key => ask({
  title: 'Browse a past revision',
  text: 'A time works too, such as 14:02 (UTC) or 1h ago.',
  field: { label: 'At revision' },
  action: 'Show',
  onConfirm: typed => perform(`Looking up ${typed}`, async action => {
    const { revision } = await action.query({ target: withQuery('v1/revision', { at: typed.replaceAll(',', ''), key }) });
    go({ at: String(revision) });
    return undefined;
  }),
});

/** Prompts for the name of a new key, and suggests `folder` if the user may write there. @param {string} folder */
function askForKey(folder) {
  const { rights } = session, editable = rights.editable();
  const [suggested] = [...rights.editable(folder), ...editable];
  ask({
    title: 'New key',
    text: editable[0].name ? `You can create keys under ${scopeNames(editable)}.` : undefined,
    field: { label: 'Key name (slashes separate folders)', value: suggested.name },
    action: 'Continue',
    onConfirm: key => go({ key, tab: 'value' }),
  });
}

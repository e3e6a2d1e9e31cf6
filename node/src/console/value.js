/** The detail pane for one key: the value editor, the history, and usage examples. */
import { html, useEffect, useMemo, useRef, useState } from './preact.js';
import { Command, Concealed, Wrong, askPerson, count, curl, page, path, quoted, scopeNames, size, span, toast, useTicking, visible } from './kit.js';
import { arranged, compact, fault, tokens, unquoted } from './json.js';
import { Difference, History } from './history.js';
import { blob, putBack, read, set } from './store.js';
import { languageOf, syntaxError } from './syntax.js';

/** @typedef {import('./store.js').Item} Item */
/** @typedef {import('./store.js').Content} Content */

/** Limits for large values: the most tokens to highlight, the most bytes to pretty-print, and the most bytes to display. A larger value can only be downloaded. */
const COLOURED_MAX = 1_200, ARRANGED_MAX = 256 << 10, SHOWN_MAX = 1 << 20;

/** The content type of `balsa put --plain`. */
const PLAIN = 'text/plain';
/** The pause in typing after which a file's syntax is checked. */
const TYPING_PAUSE_MS = 300;

/** Unsaved edits by key, kept while the user visits other keys and views. @type {Map<string, { text: string, base: Item | null, asJson: boolean, newType: string | null }>} */
const drafts = new Map();
addEventListener('beforeunload', event => { if (drafts.size) event.preventDefault(); });

/** Returns the text with JSON syntax highlighting. @param {string} text @param {boolean} isJson @param {number | undefined} wrongAt */
function coloured(text, isJson, wrongAt) {
  const all = isJson ? tokens(text) : [], isPlain = (/** @type {string} */ kind) => kind === 'space' || kind === 'sign';
  if (all.length === 0 || all.filter(token => !isPlain(token.kind)).length > COLOURED_MAX) return text;
  const solid = all.filter(token => token.kind !== 'space');
  const names = new Set(solid.filter((token, index) => token.kind === 'text' && solid[index + 1]?.text === ':'));
  return all.map(token => (isPlain(token.kind) && token.at !== wrongAt ? token.text : html`<span class=${`t-${names.has(token) ? 'name' : token.kind}${token.at === wrongAt ? ' wrong' : ''}`}>${token.text}</span>`));
}

/** @param {{ text: string, isJson: boolean, isFixed: boolean, wrongAt: number | undefined, onText: (text: string) => void }} props */
function Editor({ text, isJson, isFixed, wrongAt, onText }) {
  const ink = useMemo(() => coloured(text, isJson, wrongAt), [text, isJson, wrongAt]);
  const lines = useMemo(() => text.split('\n').map((_, index) => index + 1).join('\n'), [text]);
  return html`<div class="editor"><div class="gutter" aria-hidden="true">${lines}</div><pre aria-hidden="true">${ink}${'\n'}</pre>
    <textarea value=${text} spellcheck=${false} autocomplete="off" readonly=${isFixed} aria-label=${isJson ? 'Value as JSON' : 'Value as text'} aria-describedby="standing" onInput=${(/** @type {any} */ event) => onText(event.target.value)}></textarea></div>`;
}

/** Returns whether a value is single-line JSON, which the editor pretty-prints and compacts again when saving. @param {Item | null} item */
const isArranged = item => Boolean(item?.text) && item?.type === null && !item.text?.includes('\n') && item.bytes <= ARRANGED_MAX;
/** Returns the text of a raw value or the contents of a JSON string, and null for any other JSON. @param {Content | null} content */
const textOf = content => (content?.text == null ? null : content.type === null ? unquoted(content.text) : content.text);
/** Returns whether a value is a JSON string that can be edited as text. A text area would lose lone or mixed carriage returns. @param {Item | null} item */
function isEditableString(item) {
  const text = item?.type === null ? textOf(item) : null;
  return text !== null && !(text.includes('\r') && /[\r\n]/.test(text.replaceAll('\r\n', '')));
}
/** Returns the text for the editor, with LF line breaks, because a text area supports no others. @param {Item | null} item @param {boolean} asJson shows a string in its JSON form */
const editorText = (item, asJson) => ((!asJson && isEditableString(item) ? textOf(item) : isArranged(item) ? arranged(item?.text ?? '') : item?.text) ?? '').replaceAll('\r\n', '\n');

/** Lets the user choose the content type of a new key, where null means JSON. @param {{ type: string | null, onType: (type: string | null) => void }} props */
const TypeChoice = ({ type, onType }) => html`<select class="field" aria-label="Store as" value=${type ?? ''} onChange=${(/** @type {any} */ event) => onType(event.target.value || null)}>
  <option value="">JSON</option><option value=${PLAIN}>Plain text</option></select>`;

/** Returns the syntax error in a file's text, once the user pauses. @param {string} name @param {string | null} text null: nothing to check */
function useSyntaxError(name, text) {
  const [error, setError] = useState('');
  useEffect(() => {
    const language = languageOf(name);
    if (!language || text === null) return setError('');

    let isOutdated = false;
    const timer = setTimeout(() => syntaxError(language, text).then(found => isOutdated || setError(found)), TYPING_PAUSE_MS);
    return () => { isOutdated = true; clearTimeout(timer); };
  }, [name, text]);
  return text === null ? '' : error;
}

/** @param {{ name: string, now: Item | null, at: string, onSaved: () => void }} props */
function Value({ name, now, at, onSaved }) {
  const isOld = at !== '', mayWrite = page.rights.has('write', name), isFixed = isOld || !mayWrite;
  const draft = isFixed ? undefined : drafts.get(name);
  const [asJson, setAsJson] = useState(draft?.asJson ?? false), offered = (/** @type {Item | null} */ item) => editorText(item, asJson), saved = offered(now);
  const [text, setText] = useState(draft?.text ?? saved), [base, setBase] = useState(draft ? draft.base : now), [why, setWhy] = useState(''), [isBusy, setBusy] = useState(false);
  const language = languageOf(name);
  const [newType, setNewType] = useState(draft ? draft.newType : language === 'YAML' ? PLAIN : null);
  // The editor keeps the format of the value that the edit started from, even if the key has changed since.
  const type = base ? base.type : newType, isString = !asJson && isEditableString(base), isJson = type === null && !isString;
  const isChanged = text !== offered(base);
  // Show another client's change, unless the editor has different unsaved text.
  useEffect(() => { if (!isChanged || text === saved) { setBase(now); setText(saved); } }, [now?.revision]);
  useEffect(() => { if (isChanged) drafts.set(name, { text, base, asJson, newType }); else if (!isFixed) drafts.delete(name); }, [text, base, newType]);
  const conflict = isChanged && (now?.revision ?? 0) !== (base?.revision ?? 0);
  const problem = useMemo(() => (!isJson ? undefined : text ? fault(text) : { at: 0, why: 'a value is missing' }), [text, isJson]);
  // A file is stored as text or as a JSON string, which the editor may show in its JSON form.
  const fileText = isJson ? unquoted(text.trim()) : text;
  const warning = useSyntaxError(name, isChanged ? fileText : null);

  /** @param {Content | null} content @param {number} revision @param {string} said */
  const store = async (content, revision, said) => {
    setBusy(true);
    setWhy('');
    try {
      const sent = text, before = now, answer = await set(name, content, revision);
      if (answer.status !== 200) {
        onSaved();
        return setWhy(answer.status === 412 ? 'Another client has changed this key. Nothing was saved.' : answer.problem?.detail ?? `The node responded with status ${answer.status}.`);
      }
      const { revision: reached } = JSON.parse(answer.text);
      const next = content && { version: 0, bytes: 0, base64: null, ...now, ...content, revision: reached };
      setBase(next);
      setAsJson(isJson);
      setText(/** @param {string} present */ present => (present === sent ? editorText(next, isJson) : present)); // the user may have typed more during the save
      const undo = async () => {
        const undone = await set(name, before, content ? reached : 0).catch(error => ({ status: 0, problem: { detail: error.message } }));
        const stays = !content && before?.lease ? ' The key no longer expires.' : '';
        toast(undone.status === 200 ? `Undone.${stays}` : undone.status === 412 ? 'Cannot undo, because the key has changed again.' : undone.problem?.detail ?? 'The undo failed.');
        onSaved();
      };
      toast(`${said} at revision ${count(reached)}.`, 'Undo', undo);
      onSaved();
    } catch (error) {
      setWhy(/** @type {Error} */ (error).message);
    } finally { setBusy(false); }
  };
  const written = () => {
    if (isJson) return !problem && (!now || isArranged(now)) ? compact(text) : text;
    const lines = textOf(base)?.includes('\r\n') ? text.replaceAll('\n', '\r\n') : text;
    return isString ? JSON.stringify(lines) : lines;
  };
  const switchForm = () => { setAsJson(!asJson); setText(editorText(base, !asJson)); };
  /** Saves the text. A file that does not parse needs confirmation, and is not rejected because it may be a template. @param {Item | null} over */
  const save = async over => {
    const proceed = () => store({ text: written(), type }, over?.revision ?? 0, 'Saved');
    if (!language || fileText === null) return proceed();

    setBusy(true);
    const error = await syntaxError(language, fileText);
    setBusy(false);
    if (!error) return proceed();
    askPerson({ title: `This may not be valid ${language}`, text: `${error} Programs that read this key may fail.`, action: 'Save anyway', onYes: proceed });
  };
  const remove = () => now && store(null, now.revision, 'Deleted');
  const back = async () => {
    const answer = now && await putBack(name, now).catch(error => ({ status: 0, problem: { detail: error.message } }));
    toast(answer?.status === 200 ? 'Restored.' : answer?.problem?.detail ?? 'The request failed.');
    onSaved();
  };
  const download = () => {
    const link = Object.assign(document.createElement('a'), { href: URL.createObjectURL(blob(/** @type {Item} */ (now))), download: name.split('/').pop() || 'value' });
    link.click();
    URL.revokeObjectURL(link.href);
  };
  const bringBack = isOld && now && mayWrite && html`<button class="button main" onClick=${back}>Restore this value</button>`;
  if (now && (now.text === null || now.bytes > SHOWN_MAX)) {
    return html`<div class="box"><p>${size(now.bytes)}${now.type ? ` of type ${now.type}` : ''}.</p><div class="row under">${bringBack}<button class="button" onClick=${download}>Save to a file</button>${!isFixed && html`<button class="button danger push" onClick=${remove}>Delete</button>`}</div><${Wrong} why=${why} /></div>`;
  }
  const isReady = !isFixed && !isBusy && !problem && isChanged && !conflict;
  const typed = (/** @type {KeyboardEvent} */ event) => {
    if ((event.ctrlKey || event.metaKey) && event.key === 's') { event.preventDefault(); if (isReady) save(base); }
  };
  const isMissing = !now && !text, line = problem && text.slice(0, problem.at).split('\n').length;
  const standing = () => {
    if (isOld) return now ? `The value at revision ${count(Number(at))}.` : `There was no such key at revision ${count(Number(at))}.`;
    if (!mayWrite) return now ? 'You may read this key, but not change it.' : 'There is no such key, and you may not create it.';
    if (isMissing) return 'There is no such key yet.';
    if (problem) return `Line ${line}: ${problem.why}.`;
    if (isChanged) return warning || 'Not saved yet.';
    return isJson ? 'JSON, as saved.' : `${type || 'Text'}, as saved.`;
  };
  return html`<div onKeyDown=${typed}>
    ${conflict && html`<section class="todo" aria-label="Edit conflict"><h2>Another client has changed this key</h2><p>The diff shows their version (−) and yours (+).</p>
      <${Difference} old=${now} now=${{ text: written(), type }} /><div class="row under"><button class="button" onClick=${() => { setBase(now); setText(saved); }}>Take theirs</button><button class="button" disabled=${isBusy || Boolean(problem)} onClick=${() => save(now)}>Save mine</button></div></section>`}
    <${Concealed}><${Editor} text=${text} isJson=${isJson} isFixed=${isFixed} wrongAt=${problem?.at} onText=${setText} /><//>
    <div class="row under">${bringBack}${!isFixed && html`<button class="button main" disabled=${!isReady} onClick=${() => save(base)}>Save</button>
      ${!base && html`<${TypeChoice} type=${newType} onType=${setNewType} />`}
      ${isJson && html`<button class="button" disabled=${Boolean(problem)} onClick=${() => setText(arranged(text))}>Format</button>`}`}
      ${isEditableString(base) && html`<button class="button" disabled=${isChanged} onClick=${switchForm}>${asJson ? 'Show as text' : 'Show as JSON'}</button>`}
      <span id="standing" role="status" class=${(problem || warning) && !isMissing && !isFixed ? 'bad-text' : 'soft'}>${standing()}</span>
      ${!isFixed && now && html`<button class="button danger push" disabled=${isBusy} onClick=${remove}>Delete</button>`}</div>
    <${Wrong} why=${why} /></div>`;
}

/** @param {{ name: string }} props */
const Use = ({ name }) => [['With curl', curl({ target: `v1/kv/${path(name)}` })], ['With the command line tool', `balsa get ${quoted(name)}`], ['Watch it', `balsa watch ${quoted(name)}`]]
  .map(([text, run]) => html`<div class="use">${text}<${Command} run=${run} /></div>`);

/** @param {{ name: string, tab: string, at: string, onTab: (tab: string) => void, onBack: () => void, onChange: () => void }} props */
export function Key({ name, tab, at, onTab, onBack, onChange }) {
  const [found, setFound] = useState(/** @type {{ item: Item | null, isOld: boolean } | null} */ (null)), had = useRef(found), [why, setWhy] = useState(''), [turn, setTurn] = useState(0);
  // Poll instead of watching: browsers allow six connections per host, so with watches a seventh tab would hang.
  useTicking(async () => {
    try {
      const before = had.current, next = await read(name, at, before?.item);
      had.current = next;
      if (!before || next.item?.revision !== before.item?.revision || next.item?.ttl_ms !== before.item?.ttl_ms || next.isOld !== before.isOld) setFound(next);
      setWhy('');
    } catch (error) {
      if (!(/** @type {any} */ (error).status)) throw error;
      setWhy(/** @type {Error} */ (error).message);
    }
  }, at ? 3_600_000 : 1_500, [turn]);
  const saved = () => { setTurn(/** @param {number} turns */ turns => turns + 1); onChange(); };
  const now = found?.item, tabs = { value: 'Value', history: 'History', use: 'Usage' };
  return html`<article class="item"><button class="button quiet back" onClick=${onBack}>‹ All keys</button><h1>${visible(name)}</h1>
    ${now && html`<div class="row meta nums"><span>Revision ${count(now.revision)}</span><span>${now.version === 1 ? 'written once' : `written ${count(now.version)} times`}</span><span>${size(now.bytes)}</span>${now.lease && html`<span class="tag">expires${now.ttl_ms === undefined ? '' : ` in ${span(now.ttl_ms)}`}</span>`}</div>`}
    <div class="tabs" role="tablist">${Object.entries(tabs).map(([id, text]) => html`<button role="tab" aria-selected=${String(tab === id)} onClick=${() => onTab(id)}>${text}</button>`)}</div>
    <${Wrong} why=${why} />${found?.isOld && html`<p class="old">No quorum is available. This is the node's local data, which may be stale.</p>`}
    ${now === undefined ? null : tab === 'history' ? html`<${History} name=${name} now=${now} at=${at} onSaved=${saved} />` : tab === 'use' ? html`<${Use} name=${name} />` : html`<${Value} name=${name} now=${now} at=${at} onSaved=${saved} />`}</article>`;
}

/** Prompts for the name of a new key, and suggests `folder` if the user may write there. @param {string} folder @param {(key: string) => void} onKey */
export function askForKey(folder, onKey) {
  const { rights } = page, editable = rights.editable();
  const [suggested] = [...rights.editable(folder), ...editable];
  askPerson({
    title: 'New key',
    text: editable[0].name ? `You can create keys under ${scopeNames(editable)}.` : undefined,
    field: { label: 'Key name (slashes separate folders)', value: suggested.name },
    action: 'Continue',
    onYes: name => name && onKey(name),
  });
}

/**
 * The Value tab. The editor shows the key's draft if there is one, and otherwise follows the stored value. It has no third
 * state, so it cannot show an old value as saved.
 */
import { html, useEffect, useMemo, useRef, useState } from './preact.js';
import { ask } from './dialog.js';
import { Difference } from './difference.js';
import { count, size, visible } from './format.js';
import { formOf } from './forms.js';
import { arranged, fault, tokens, unquoted } from './json.js';
import { redraw, session } from './session.js';
import { bytesOf, isSameContent } from './store.js';
import { languageOf, syntaxError } from './syntax.js';
import { Concealed, copy } from './widgets.js';
import { changeKey } from './writes.js';

/** @typedef {import('./store.js').Item} Item */
/** An unsaved edit. `base` is the value that it started from, which is null for a new key. @typedef {{ text: string, base: Item | null, type: string | null, asJson: boolean }} Draft */

/** The most tokens to highlight, and the most bytes to display. A larger value can only be downloaded. */
const COLOURED_MAX = 1_200, SHOWN_MAX = 1 << 20;
/** The content type of `balsa put --plain`. */
const PLAIN = 'text/plain';
/** The pause in typing after which a file's syntax is checked. */
const TYPING_PAUSE_MS = 300;

/**
 * Edits a key's current value.
 * @param {{ name: string, now: Item | null | undefined, onWritten: (item: Item | null, revision: number) => void }} props `now` is undefined if the key cannot be read
 */
export function Value({ name, now, onWritten }) {
  const { drafts, rights, writing } = session;
  const language = languageOf(name);
  const [choice, setChoice] = useState({ asJson: false, newType: language === 'YAML' ? PLAIN : null });
  const box = useRef(/** @type {HTMLElement | null} */ (null));

  const draft = drafts.get(name);
  const base = draft ? draft.base : now ?? null;
  const type = draft ? draft.type : base ? base.type : choice.newType;
  const asJson = draft?.asJson ?? choice.asJson;
  const form = useMemo(() => formOf(base?.text ?? '', type, asJson), [base?.text, type, asJson]);
  const text = draft?.text ?? form.shown;

  const isSaving = writing.has(name);
  const hasConflict = draft !== undefined && now !== undefined && !isSaving && !isSameContent(now, base);
  const mine = useMemo(() => (hasConflict ? { text: form.stored(text), type } : null), [hasConflict, form, text]);

  const problem = useMemo(() => (form.isJson ? fault(text) : undefined), [text, form]);
  // A file is stored as text or as a JSON string, which the editor may show in its JSON form.
  const fileText = form.isJson ? unquoted(text.trim()) : text;
  const warning = useSyntaxError(name, draft ? fileText : null);

  const discard = () => {
    drafts.delete(name);
    box.current?.querySelector('textarea')?.focus();
    redraw();
  };
  // The stored value already is the draft, for example after a save whose outcome was unknown.
  const isStored = mine !== null && isSameContent(now ?? null, mine);
  useEffect(() => { if (isStored) { drafts.delete(name); redraw(); } }, [isStored]);

  const edit = (/** @type {Partial<Draft>} */ change) => {
    const edited = Object.assign(draft ?? { text, base, type, asJson }, change);
    if (edited.text === form.shown && !isSaving) drafts.delete(name);
    else drafts.set(name, edited);
    redraw();
  };

  const write = () => {
    const content = { text: form.stored(text), type, lease: base?.lease };
    const onSaved = (/** @type {Item | null} */ item, /** @type {number} */ revision) => {
      // The user may have typed more during the save. An undo is reported here too, and leaves the draft alone.
      const current = drafts.get(name);
      if (current && isSameContent(item, content)) {
        if (current.text === text) drafts.delete(name);
        else current.base = item;
      }
      onWritten(item, revision);
    };

    // A JSON string stays in the form in which the user typed it.
    setChoice({ ...choice, asJson: form.isJson });
    if (draft) draft.asJson = form.isJson;
    changeKey('save', { key: name, seen: now ?? null, content, onWritten: onSaved });
  };

  // A file that does not parse needs confirmation. It is not rejected, because it may be a template.
  const save = async () => {
    const owner = session;
    box.current?.querySelector('textarea')?.focus();
    const error = language && fileText !== null ? await syntaxError(language, fileText) : '';
    if (owner !== session) return;

    if (error) ask({ title: `This may not be valid ${language}`, text: `${error} Programs that read this key may fail.`, action: 'Save anyway', onConfirm: write });
    else write();
  };

  const mayWrite = rights.has('write', name);
  const remove = mayWrite && now && html`<button class="button danger push" disabled=${isSaving} onClick=${() => changeKey('delete', { key: name, seen: now, content: null, onWritten })}>Delete</button>`;
  if (!draft && now === undefined) return null;
  if (!draft && now && !isShowable(now)) return html`<${Download} name=${name} item=${now}>${remove}<//>`;

  const canSave = mayWrite && now !== undefined && !isSaving && !problem && (draft !== undefined || now === null);
  const onKeyDown = (/** @type {KeyboardEvent} */ event) => {
    if (!(event.ctrlKey || event.metaKey) || event.key !== 's') return;

    event.preventDefault();
    if (canSave && !hasConflict) save();
  };

  const status = () => {
    if (!mayWrite && draft) return 'You may no longer change this key, so this draft cannot be saved.';
    if (!mayWrite) return now ? 'You may read this key, but not change it.' : 'There is no such key, and you may not create it.';
    if (!draft && !now) return 'There is no such key yet.';
    if (isSaving) return 'Writing …';
    if (problem) return `Line ${text.slice(0, problem.at).split('\n').length}: ${problem.why}.`;
    if (draft) return warning || 'Not saved yet.';
    return form.isJson ? 'JSON, as saved.' : `${type || 'Text'}, as saved.`;
  };
  const chooseType = (/** @type {string | null} */ newType) => {
    setChoice({ ...choice, newType });
    edit({ type: newType });
  };
  const isString = base?.type === null && unquoted(base.text ?? '') !== null;

  return html`<div ref=${box} onKeyDown=${onKeyDown}>
    ${mine && !isStored && html`<section class="todo" aria-label="Edit conflict"><h2>${now ? 'This key has changed meanwhile' : 'This key has been deleted, or has expired'}</h2>
      <p>The diff shows the stored version (−) and yours (+).</p><${Difference} old=${now} now=${mine} />
      <div class="row under"><button class="button" onClick=${discard}>Take theirs</button><button class="button" disabled=${!canSave} onClick=${save}>Save mine</button></div></section>`}
    <${TextArea} text=${text} isJson=${form.isJson} isFixed=${!mayWrite} wrongAt=${problem?.at} onText=${(/** @type {string} */ text) => edit({ text })} />
    <div class="row under">
      ${mayWrite && html`<button class="button main" disabled=${!canSave || hasConflict} onClick=${save}>Save</button>
        ${!base && html`<${TypeChoice} type=${type} onType=${chooseType} />`}
        ${form.isJson && html`<button class="button" disabled=${Boolean(problem)} onClick=${() => edit({ text: arranged(text) })}>Format</button>`}`}
      ${draft && !isSaving && html`<button class="button" onClick=${discard}>Discard</button>`}
      ${draft && !mayWrite && html`<button class="button" onClick=${() => copy(text)}>Copy the draft</button>`}
      ${isString && html`<button class="button" disabled=${Boolean(draft)} onClick=${() => setChoice({ ...choice, asJson: !asJson })}>${asJson ? 'Show as text' : 'Show as JSON'}</button>`}
      <span id="standing" role="status" class=${draft && (problem || warning) ? 'bad-text' : 'soft'}>${visible(status())}</span>${remove}</div></div>`;
}

/** Shows a key's value at a past revision. @param {{ name: string, item: Item | null, at: string, onRestore: (item: Item) => void }} props */
export function PastValue({ name, item, at, onRestore }) {
  const form = useMemo(() => formOf(item?.text ?? '', item?.type ?? null, false), [item]);
  if (!item) return html`<p class="soft">There was no such key at revision ${count(Number(at))}.</p>`;

  const restore = session.rights.has('write', name) && html`<button class="button main" onClick=${() => onRestore(item)}>Restore this value</button>`;
  if (!isShowable(item)) return html`<${Download} name=${name} item=${item}>${restore}<//>`;

  return html`<${TextArea} text=${form.shown} isJson=${form.isJson} isFixed=${true} />
    <div class="row under">${restore}<span id="standing" class="soft">The value at revision ${count(Number(at))}.</span></div>`;
}

/** @param {Item} item */
const isShowable = item => item.text !== null && item.bytes <= SHOWN_MAX;

/** Offers a value that the editor cannot show as a file. @param {{ name: string, item: Item, children?: any }} props */
function Download({ name, item, children }) {
  const download = () => {
    const link = Object.assign(document.createElement('a'), { href: URL.createObjectURL(new Blob([bytesOf(item)])), download: name.split('/').pop() || 'value' });
    link.click();
    URL.revokeObjectURL(link.href);
  };
  return html`<div class="box"><p>${size(item.bytes)}${item.type ? ` of type ${item.type}` : ''}.</p>
    <div class="row under"><button class="button" onClick=${download}>Save to a file</button>${children}</div></div>`;
}

/** @param {{ text: string, isJson: boolean, isFixed: boolean, wrongAt?: number, onText?: (text: string) => void }} props */
function TextArea({ text, isJson, isFixed, wrongAt, onText }) {
  const ink = useMemo(() => coloured(text, isJson, wrongAt), [text, isJson, wrongAt]);
  const lineNumbers = useMemo(() => text.split('\n').map((_, index) => index + 1).join('\n'), [text]);
  return html`<${Concealed}><div class="editor"><div class="gutter" aria-hidden="true">${lineNumbers}</div><pre aria-hidden="true">${ink}${'\n'}</pre>
    <textarea value=${text} spellcheck=${false} autocomplete="off" readonly=${isFixed} aria-label=${isJson ? 'Value as JSON' : 'Value as text'} aria-describedby="standing"
      onInput=${(/** @type {any} */ event) => onText?.(event.target.value)}></textarea></div><//>`;
}

/** Returns the text with JSON syntax highlighting. @param {string} text @param {boolean} isJson @param {number | undefined} wrongAt */
function coloured(text, isJson, wrongAt) {
  const all = isJson ? tokens(text) : [], isPlain = (/** @type {string} */ kind) => kind === 'space' || kind === 'sign';
  if (all.length === 0 || all.filter(token => !isPlain(token.kind)).length > COLOURED_MAX) return text;
  const solid = all.filter(token => token.kind !== 'space');
  const names = new Set(solid.filter((token, index) => token.kind === 'text' && solid[index + 1]?.text === ':'));
  return all.map(token => (isPlain(token.kind) && token.at !== wrongAt ? token.text : html`<span class=${`t-${names.has(token) ? 'name' : token.kind}${token.at === wrongAt ? ' wrong' : ''}`}>${token.text}</span>`));
}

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

/** The modal dialog. It never opens with the focus on its action, and gives the focus back when it closes. */
import { html, useLayoutEffect, useRef, useState } from './preact.js';
import { visible } from './format.js';
import { redraw, session } from './session.js';

/**
 * @typedef {object} Question
 * @property {string} title
 * @property {any} [text] text or elements
 * @property {string} [action] the label of the confirming button; without one, the dialog only informs
 * @property {boolean} [isDestructive]
 * @property {{ label: string, value?: string, isSecret?: boolean, expected?: string }} [field] a text that the user must enter
 * @property {(typed: string) => void} [onConfirm]
 */

/** Opens a dialog, in place of any other. @param {Question} question */
export function ask(question) {
  session.question = question;
  session.steps++;
  redraw();
}

export function closeDialog() {
  session.question = null;
  session.steps++;
  redraw();
}

export const Dialog = () => session.question && html`<${Modal} question=${session.question} />`;

/** @param {{ question: Question }} props */
function Modal({ question }) {
  const { title, text, action, isDestructive, field, onConfirm } = question;
  const box = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [entry, setEntry] = useState({ question, typed: field?.value ?? '' });
  const typed = entry.question === question ? entry.typed : field?.value ?? '';

  useLayoutEffect(() => {
    const opener = document.activeElement;
    box.current?.showModal();
    return () => {
      box.current?.close();
      const canReturn = opener instanceof HTMLElement && opener.isConnected && opener !== document.body;
      (canReturn ? opener : document.querySelector('main'))?.focus({ preventScroll: true });
    };
  }, []);
  useLayoutEffect(() => {
    /** @type {HTMLElement | null | undefined} */ (box.current?.querySelector('.asked-for input, .cancel'))?.focus();
  }, [question]);

  const isComplete = !field || (typed !== '' && typed === (field.expected ?? typed));
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    closeDialog();
    onConfirm?.(typed);
  };
  return html`<dialog ref=${box} onClose=${() => session.question === question && closeDialog()} aria-labelledby="asked">
    <h2 id="asked">${visible(title)}</h2>
    <form onSubmit=${submit}>
      ${typeof text === 'string' ? html`<p class="said">${visible(text)}</p>` : text}
      ${field && html`<label class="asked-for">${field.label}<input class="field mono" type=${field.isSecret ? 'password' : 'text'} autocomplete="off" value=${typed}
        onInput=${(/** @type {any} */ event) => setEntry({ question, typed: event.target.value })} /></label>`}
      <div class="row">
        ${action && html`<button class=${`button ${isDestructive ? 'danger' : 'main'}`} disabled=${!isComplete}>${action}</button>`}
        <button type="button" class="button cancel" onClick=${closeDialog}>${action ? 'Cancel' : 'Close'}</button>
      </div>
    </form></dialog>`;
}

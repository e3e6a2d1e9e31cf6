/** Small components that several views use: shell commands, and values that are hidden until revealed. */
import { html, useLayoutEffect, useState } from './preact.js';
import { announce } from './actions.js';
import { plain, quoted } from './format.js';
import { preferences } from './preferences.js';
import { session } from './session.js';

/** The longest body that a curl command contains. */
const INLINE_BODY_MAX = 10_000;

/**
 * Returns a request as a curl command. It takes the credentials from the CLI's variables, and a binary or long body from the file `body`.
 * @param {import('./api.js').Request} request
 */
export function curl({ target, method = 'GET', headers = {}, body }) {
  const words = method === 'GET' ? ['curl'] : ['curl', '-X', method];
  if (location.protocol === 'https:') words.push('${BALSA_CA:+--cacert} ${BALSA_CA:+"$BALSA_CA"}');
  if (session.token) words.push('-H "Authorization: Bearer $BALSA_TOKEN"');
  for (const [name, value] of Object.entries(headers)) words.push('-H', quoted(`${name}: ${value}`));
  if (body !== undefined) words.push(typeof body === 'string' && body.length <= INLINE_BODY_MAX ? `--data-raw ${quoted(body)}` : '--data-binary @body');
  return [...words, quoted(new URL(`../${target}`, location.href).href)].join(' ');
}

/** @param {string} text */
export function copy(text) {
  const done = () => announce({ title: 'Copied.' });
  if (navigator.clipboard) return void navigator.clipboard.writeText(text).then(done);

  // The Clipboard API requires a secure context, so fall back to `execCommand` over plain HTTP.
  const focused = /** @type {HTMLElement | null} */ (document.activeElement);
  const field = Object.assign(document.createElement('textarea'), { value: text });
  document.body.append(field);
  field.select();
  if (document.execCommand('copy')) done();
  field.remove();
  focused?.focus();
}

/** Shows a shell command with a Copy button. @param {{ run: string }} props */
export const Command = ({ run }) => html`<div class="cmd"><code tabindex="0">${plain(run)}</code>
  <button class="button quiet" aria-label="Copy the command" onClick=${() => copy(run)}>Copy</button></div>`;

/**
 * Shows its children. If they are secret or all values are hidden, shows a button that reveals them.
 * @param {{ isSecret?: boolean, children?: any }} props
 */
export function Concealed({ isSecret, children }) {
  const { hidesValues } = preferences;
  const [isRevealed, setRevealed] = useState(false);
  useLayoutEffect(() => setRevealed(false), [hidesValues]);

  const isHidden = (hidesValues || isSecret) && !isRevealed;
  return isHidden ? html`<button type="button" class="button" onClick=${() => setRevealed(true)}>Reveal this value</button>` : children;
}

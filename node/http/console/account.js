/** The user's part of the header: their name and their drafts, and signing in and out. */
import { html } from './preact.js';
import { ask, closeDialog } from './dialog.js';
import { counted, prose, visible } from './format.js';
import { NO_SELECTION, go } from './route.js';
import { TOKEN_ADVICE, redraw, session, signIn, signOut } from './session.js';

export function Account() {
  const { user, token, rights, drafts } = session;
  // Without a token in this tab, a proxy may still have signed the user in.
  const isSignedIn = user !== null && (token !== null || !['anonymous', 'local'].includes(user));
  // The views offer a visitor only what the role anonymous allows, so no rejected request would prompt for a token.
  const canSignIn = user !== null && !isSignedIn && !rights.isAdmin;

  return html`
    ${drafts.size > 0 && html`<button class="button" onClick=${() => ask({ title: 'Unsaved drafts', text: html`<${Drafts} />` })}>${counted(drafts.size, 'draft')}</button>`}
    ${isSignedIn && html`<span class="soft">Signed in as ${visible(user)}</span>`}
    ${canSignIn && html`<button class="button quiet" onClick=${() => confirmLeaving('Sign in', askForToken)}>Sign in</button>`}
    ${token && html`<button class="button quiet" onClick=${() => confirmLeaving('Sign out', signOut)}>Sign out</button>`}`;
}

export const askForToken = () => ask({
  title: 'Sign in',
  text: html`<p class="said">${prose(session.needsToken || TOKEN_ADVICE)} The token is stored only in this browser tab.</p>`,
  field: { label: 'Token', isSecret: true },
  action: 'Continue',
  onConfirm: signIn,
});

/** Calls `leave`, which ends the session, but asks first if that loses work. @param {string} label @param {() => void} leave */
function confirmLeaving(label, leave) {
  const losses = [
    session.drafts.size > 0 && `This discards ${counted(session.drafts.size, 'unsaved draft')}.`,
    session.notices.some(notice => notice.state === 'running') && 'An action is still running. It may be applied or not.',
  ].filter(Boolean);

  if (losses.length) ask({ title: `${label}?`, text: losses.join(' '), action: `${label} anyway`, isDestructive: true, onConfirm: leave });
  else leave();
}

/** Lists all drafts, also those of keys that are not in the tree. */
function Drafts() {
  const open = (/** @type {string} */ key) => {
    closeDialog();
    go({ ...NO_SELECTION, view: 'keys', key });
  };
  const discard = (/** @type {string} */ key) => {
    session.drafts.delete(key);
    if (session.drafts.size === 0) return closeDialog();

    /** @type {HTMLElement | null} */ (document.querySelector('dialog .cancel'))?.focus();
    redraw();
  };
  return html`<ul class="drafts">${[...session.drafts.keys()].map(key => html`<li key=${key}>
    <span class="mono">${visible(key)}</span><button type="button" class="button push" onClick=${() => open(key)}>Open</button>
    <button type="button" class="button danger" onClick=${() => discard(key)}>Discard</button></li>`)}</ul>`;
}

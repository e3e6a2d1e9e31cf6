/**
 * The session: all state that belongs to the signed-in user.
 *
 * No other module keeps cluster data or user input outside a component. When the user changes, the session is replaced, its
 * requests are aborted, and the page is rendered again from nothing. Asynchronous code holds on to the session that started it,
 * so it can neither use the next user's token nor show that user a result.
 */
import { useLayoutEffect, useState } from './preact.js';
import { Rights } from './rights.js';
import { NO_SELECTION, go } from './route.js';

/** @typedef {{ name: string, admin: boolean, roles: string[], allow: import('./rights.js').Rule[] }} Caller */
/** @typedef {Map<string, import('./editor.js').Draft>} Drafts */

const TOKEN = 'balsa-token';
export const TOKEN_ADVICE = 'After `balsa login`, `balsa token print` shows your token, or an administrator can create one.';
export const TOKEN_REQUIRED = `This cluster requires a token. ${TOKEN_ADVICE}`;

let sessionsStarted = 0;

export class Session {
  id = ++sessionsStarted;
  token = sessionStorage.getItem(TOKEN);
  /** The reason why the user must sign in, or empty. */
  needsToken = '';
  /** The user's name, once the node has reported it. @type {string | null} */
  user = null;
  rights = new Rights({ admin: false, roles: [], allow: [] });
  /** The ID of the cluster that responded last. */
  cluster = '';
  /** Unsaved edits by key. @type {Drafts} */
  drafts = new Map();
  /** The expanded folders of the key tree, each with the number of entries to load. @type {Map<string, number>} */
  openFolders = new Map();
  /** The reason why each loader's data is old or missing. @type {Map<object, import('./loader.js').Problem>} */
  problems = new Map();
  /** Counts the finished actions. Each one makes the loaders read again. */
  actionsFinished = 0;
  /** Counts the started actions and the opened and closed dialogs. */
  steps = 0;
  /** The keys that are being written. @type {Set<string>} */
  writing = new Set();
  /** @type {import('./actions.js').Notice[]} */
  notices = [];
  /** @type {import('./dialog.js').Question | null} */
  question = null;
  /** @type {import('./api.js').Request} */
  lastRequest = { target: 'v1/cluster' };
  ending = new AbortController();
}

/** The current session. */
export let session = new Session();

/** The drafts of a user whose token was rejected. They return only if the same user signs in next. @type {{ user: string, drafts: Drafts } | null} */
let suspended = null;

/** @type {Set<() => void>} */
const listeners = new Set();

/** Renders the page again, after a change to the session. */
export function redraw() {
  for (const listener of listeners) listener();
}

/** Renders the component again at each `redraw`. */
export function useRedraw() {
  const [, setRedraws] = useState(0);
  useLayoutEffect(() => {
    const listener = () => setRedraws(redraws => redraws + 1);
    listeners.add(listener);
    return () => listeners.delete(listener);
  }, []);
}

/** @param {string} typed */
export function signIn(typed) {
  // A token that was pasted from a chat tool may contain invisible characters.
  replaceSession(typed.replace(/^\s*Bearer\s+/i, '').replace(/[^\x21-\x7e]/g, ''));
}

export function signOut() {
  suspended = null;
  go(NO_SELECTION, true);
  replaceSession('');
}

export const hasSuspendedDrafts = () => Boolean(suspended?.drafts.size);

/** Ends the session because the node has rejected its credentials. @param {string} reason */
export function requireToken(reason) {
  // A visitor who has not yet seen anything is on the way to signing in, and keeps the link that they opened.
  const { user, drafts } = session;
  if (user !== null && (user !== 'anonymous' || drafts.size)) suspended = { user, drafts };

  replaceSession('');
  session.needsToken = reason;
}

/** Records the node's response to `GET /v1/whoami`. A proxy can change the user at any time. @param {Caller} caller */
export function identify(caller) {
  // A visitor without any permission has not replaced the suspended user.
  if (suspended && !session.token && !caller.admin && caller.allow.length === 0) return requireToken(TOKEN_REQUIRED);

  const previousUser = session.user ?? suspended?.user ?? caller.name;
  if (previousUser !== caller.name) {
    go(NO_SELECTION, true);
    replaceSession(session.token ?? '');
  } else if (suspended) {
    session.drafts = suspended.drafts;
  }

  suspended = null;
  session.user = caller.name;
  session.rights = new Rights(caller);
  redraw();
}

/** Starts a session with a token, or without one if it is empty. @param {string} token */
function replaceSession(token) {
  session.ending.abort();
  if (token) sessionStorage.setItem(TOKEN, token);
  else sessionStorage.removeItem(TOKEN);

  session = new Session();
  redraw();
}

addEventListener('beforeunload', event => {
  const isWriting = session.notices.some(notice => notice.state === 'running');
  if (isWriting || session.drafts.size || hasSuspendedDrafts()) event.preventDefault();
});

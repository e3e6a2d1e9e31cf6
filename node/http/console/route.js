/** The route in the URL fragment, such as `#/keys/shop/config?tab=history`. */
import { path } from './format.js';

/** @typedef {{ view: string, key: string, tab: string, search: string, at: string }} Place */

/** @returns {Place} */
export function place() {
  const [target, query] = location.hash.slice(2).split('?');
  const [view, ...key] = target.split('/');
  const { tab = 'value', search = '', at = '' } = Object.fromEntries(new URLSearchParams(query));
  return { view, key: decoded(key.join('/')), tab, search, at };
}

/** Navigates to the current route with `change` applied. @param {Partial<Place>} change @param {boolean} [replaces] replaces the browser's history entry instead of adding one */
export function go(change, replaces = false) {
  const { view, key, tab, search, at } = { ...place(), ...change };
  const query = new URLSearchParams();
  if (tab !== 'value') query.set('tab', tab);
  if (search) query.set('search', search);
  if (at) query.set('at', at);

  const hash = `#/${view}${key ? `/${path(key)}` : ''}${query.size ? `?${query}` : ''}`;
  if (replaces) {
    history.replaceState(null, '', hash);
    dispatchEvent(new HashChangeEvent('hashchange'));
  } else location.hash = hash;
}

/** Marks the current entry of the browser's history as a user's. If it is another user's, first drops the names in it. @param {string} user */
export function claimHistoryEntry(user) {
  const owner = history.state?.user;
  // A visitor who signs in keeps the link that they opened.
  const isPrivate = owner !== undefined && owner !== 'anonymous';
  if (owner !== user) history.replaceState({ user }, '', isPrivate ? `#/${place().view}` : location.href);
}

/** The parts of a route that select nothing. */
export const NO_SELECTION = { key: '', tab: 'value', search: '', at: '' };

/** Percent-decodes text, or returns it unchanged if it is malformed, because a typed URL may contain a literal `%`. @param {string} text */
function decoded(text) {
  try { return decodeURIComponent(text); } catch { return text; }
}

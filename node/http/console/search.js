/** The search within key names. The API selects only by prefix, so the browser reads the names and filters them. */
import { html, useEffect, useState } from './preact.js';
import { withQuery } from './api.js';
import { count, visible } from './format.js';
import { useLoader } from './loader.js';
import { go } from './route.js';
import { session } from './session.js';
import { range } from './store.js';

/** The first limits of a search. "Search further" doubles them. */
const MATCHES_MAX = 100, NAMES_MAX = 100_000;
const TYPING_PAUSE_MS = 300;

/** Lists the keys whose names contain a text, in any case, once the user pauses. @param {{ text: string, at: string }} props */
export function Matches({ text, at }) {
  const [hasPaused, setPaused] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setPaused(true), TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, []);

  return html`<section class="matches" aria-label="Matches"><p class="soft">Names that contain ${visible(text)}:</p>
    ${hasPaused && html`<${Results} text=${text} at=${at} />`}</section>`;
}

/** @param {{ text: string, at: string }} props */
function Results({ text, at }) {
  const [effort, setEffort] = useState(1);
  const { data, isOld } = useLoader(reader => search(reader, text, at, effort), { intervalMs: at ? Infinity : 10_000, triggers: [effort] });
  if (!data) return !isOld && html`<p class="soft" role="status">Searching …</p>`;

  return html`${data.keys.map(key => html`<button key=${key} class="button quiet mono" onClick=${() => go({ key, tab: 'value' })}>${visible(key)}</button>`)}
    <p class="soft" role="status">${data.limit ?? (data.keys.length === 0 && 'There are none.')}</p>
    ${data.limit && html`<button class="button" onClick=${() => setEffort(2 * effort)}>Search further</button>`}`;
}

/**
 * Searches the names of all keys that the user may read.
 * @param {import('./loader.js').Reader} reader @param {string} text @param {string} at @param {number} effort multiplies the limits
 * @returns {Promise<{ keys: string[], limit?: string }>} `limit` says why the search has stopped early
 */
async function search(reader, text, at, effort) {
  const [matchesMax, namesMax] = [effort * MATCHES_MAX, effort * NAMES_MAX];
  /** @type {string[]} */
  const keys = [];
  let searched = 0;
  for (const scope of session.rights.scopes('read')) {
    let cursor = '';
    do {
      if (searched >= namesMax) return { keys, limit: `Only the first ${count(searched)} names were searched.` };

      /** @type {{ items: { key: string }[], cursor?: string }} */
      const page = await reader.json(withQuery('v1/kv', { ...range(scope), keys_only: true, cursor, revision: at }));
      keys.push(...page.items.map(item => item.key).filter(key => key.toLowerCase().includes(text.toLowerCase())));
      if (keys.length > matchesMax) return { keys: keys.slice(0, matchesMax), limit: `These are the first ${count(matchesMax)} matches.` };

      searched += page.items.length;
      cursor = page.cursor ?? '';
    } while (cursor);
  }
  return { keys };
}

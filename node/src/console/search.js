/** The search within key names. The API selects only by prefix, so the browser reads the names and filters them. */
import { html, useEffect, useState } from './preact.js';
import { range, readKeys } from './store.js';
import { count, go, page, visible } from './kit.js';

const MATCHES_MAX = 100, NAMES_MAX = 100_000, TYPING_PAUSE_MS = 300;

/** Yields the names of all keys that the user may read, a page at a time. @param {string} at @returns {AsyncGenerator<string[]>} */
async function* names(at) {
  for (const scope of page.rights.scopes('read')) {
    let cursor = '';
    do {
      const response = await readKeys(`v1/kv?${new URLSearchParams({ ...range(scope), keys_only: '', cursor, ...(at && { revision: at }) })}`);
      if (response.status !== 200) throw new Error(response.problem?.detail ?? 'The search failed.');
      const found = JSON.parse(response.text);
      yield found.items.map((/** @type {{ key: string }} */ item) => item.key);
      cursor = found.more ? found.cursor : '';
    } while (cursor);
  }
}

/** Lists the keys whose names contain a text, in any case. @param {{ text: string, at: string }} props */
export function Matches({ text, at }) {
  const [found, setFound] = useState({ keys: /** @type {string[]} */ ([]), state: '' });
  useEffect(() => {
    let isCancelled = false;
    const show = (/** @type {string[]} */ keys, /** @type {string} */ state) => isCancelled || setFound({ keys: keys.slice(0, MATCHES_MAX), state });
    const search = async () => {
      const keys = [];
      let read = 0;
      for await (const batch of names(at)) {
        keys.push(...batch.filter(key => key.toLowerCase().includes(text.toLowerCase())));
        read += batch.length;
        if (keys.length > MATCHES_MAX) return show(keys, `These are the first ${MATCHES_MAX} matches.`);
        if (isCancelled || read > NAMES_MAX) return show(keys, `Only the first ${count(read)} names were searched.`);
        show(keys, 'Searching …');
      }
      return show(keys, keys.length ? '' : 'There are none.');
    };
    show([], 'Searching …');
    const timer = setTimeout(() => search().catch(error => show([], error.message)), TYPING_PAUSE_MS);
    return () => { isCancelled = true; clearTimeout(timer); };
  }, [text, at]);
  return html`<section class="matches" aria-label="Matches"><p class="soft">Names that contain ${visible(text)}:</p>
    ${found.keys.map(key => html`<button class="button quiet mono" onClick=${() => go({ key, tab: 'value' })}>${visible(key)}</button>`)}
    <p class="soft" role="status">${visible(found.state)}</p></section>`;
}

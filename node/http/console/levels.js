/** The data of the key tree: the levels of its expanded folders, and the rows that they make. */
import { RequestError, withQuery } from './api.js';
import { count, looksSecret } from './format.js';
import { rawItems } from './store.js';

/** @typedef {{ key: string, key_base64?: string, lease?: number, preview?: string }} Entry */
/** One level of a folder. `isHeavy`: its values are too large to load. @typedef {{ items: Entry[], folders: { folder: string, keys: number, more?: boolean }[], more: boolean, isHeavy: boolean }} Level */
/** @typedef {Map<string, Level>} Levels */
/** @typedef {{ id: string, path: string, name: string, depth: number, kind: 'key' | 'folder' | 'more' | 'pending' | 'binary', isOpen?: boolean, tag?: string, keys?: string, preview?: string }} Row */

export const PAGE = 200;
export const MASK = '••••';
/** A level is shown without values if a page with them exceeds this many bytes. */
const WITH_VALUES_MAX = 200 << 10;
/** The number of characters in a value's preview. */
const PREVIEW_LENGTH = 80;

/**
 * Reads the levels of some prefixes, and of the expanded folders in them.
 * @param {import('./loader.js').Reader} reader @param {string[]} prefixes @param {Map<string, number>} open the number of entries to load for each expanded folder
 * @param {string} at @param {Levels} [previous] @returns {Promise<Levels>}
 */
export async function readLevels(reader, prefixes, open, at, previous) {
  /** @type {Levels} */
  const levels = new Map();
  const descend = async (/** @type {string} */ prefix) => {
    const level = await readLevel(reader, prefix, at, open.get(prefix) ?? PAGE, previous?.get(prefix)?.isHeavy ?? false);
    levels.set(prefix, level);
    await Promise.all(level.folders.map(({ folder }) => folder).filter(folder => open.has(folder)).map(descend));
  };
  await Promise.all(prefixes.map(descend));
  return levels;
}

/** @param {import('./loader.js').Reader} reader @param {string} prefix @param {string} at @param {number} wanted @param {boolean} isHeavy @returns {Promise<Level>} */
async function readLevel(reader, prefix, at, wanted, isHeavy) {
  /** @type {Level} */
  const level = { items: [], folders: [], more: true, isHeavy };
  for (let cursor = ''; level.more && level.items.length + level.folders.length < wanted;) {
    const target = withQuery('v1/kv', { prefix, delimiter: '/', limit: PAGE, revision: at, cursor, keys_only: level.isHeavy || undefined });
    let json;
    try {
      json = await reader.text(target, level.isHeavy ? Infinity : WITH_VALUES_MAX);
    } catch (error) {
      if (!(error instanceof RequestError && error.code === 'too_long')) throw error;
      level.isHeavy = true;
      continue;
    }

    const page = JSON.parse(json);
    for (const [index, { value }] of rawItems(json).entries()) {
      const { key, key_base64, lease } = page.items[index];
      level.items.push({ key, key_base64, lease, preview: value && (looksSecret(key, value) ? MASK : value.slice(0, PREVIEW_LENGTH)) });
    }
    level.folders.push(...page.folders);
    level.more = page.more;
    cursor = page.cursor;
  }
  return level;
}

/** Flattens a level and its expanded folders into rows. @param {Levels} levels @param {Map<string, number>} open @param {string} prefix @param {number} depth @param {string} parent the part of the names that is not shown @returns {Row[]} */
export function rowsOf(levels, open, prefix, depth, parent) {
  const level = levels.get(prefix);
  if (!level) return depth ? [{ id: `pending ${prefix}`, path: prefix, name: 'Not loaded yet', depth, kind: 'pending' }] : [];

  /** @type {Row[]} */
  const folders = level.folders.map(({ folder, keys, more }) => (
    { id: `folder ${folder}`, path: folder, name: folder.slice(parent.length), depth, kind: 'folder', keys: count(keys) + (more ? '+' : ''), isOpen: open.has(folder) }
  ));
  /** @type {Row[]} */
  const items = level.items.map(({ key, key_base64, lease, preview }) => {
    const row = { path: key, name: key.slice(parent.length), depth, preview };
    if (key_base64) return { ...row, id: `binary ${key_base64}`, kind: 'binary', tag: 'name is not text' };
    return { ...row, id: `key ${key}`, kind: 'key', tag: lease === undefined ? undefined : 'expires' };
  });

  const sorted = [...folders, ...items].sort((a, b) => (a.path < b.path ? -1 : 1));
  const rows = sorted.flatMap(row => (row.isOpen ? [row, ...rowsOf(levels, open, row.path, depth + 1, row.path)] : [row]));
  return level.more ? [...rows, { id: `more ${prefix}`, path: prefix, name: 'Show more', depth, kind: 'more' }] : rows;
}

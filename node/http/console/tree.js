/** The key tree as a widget: a virtualized list with the keyboard navigation of an ARIA tree. */
import { html, useLayoutEffect, useRef, useState } from './preact.js';
import { plain, visible } from './format.js';
import { MASK } from './levels.js';
import { preferences } from './preferences.js';

/** @typedef {import('./levels.js').Row} Row */

const ROW_PX = 32, VISIBLE_ROWS = 20;
/** The number of rows that are rendered on each side of the visible ones. */
const MARGIN_ROWS = 12;
/** The end of a long name stays visible, because similar names usually differ there. */
const TAIL_CHARACTERS = 12;
const STEPS = /** @type {Record<string, number>} */ ({ ArrowDown: 1, ArrowUp: -1, PageDown: 15, PageUp: -15, End: Infinity, Home: -Infinity });

/** @param {{ rows: Row[], selected: string, onPick: (row: Row) => void }} props */
export function Tree({ rows, selected, onPick }) {
  const [scrollTop, setScrollTop] = useState(0);
  const [focus, setFocus] = useState({ id: '', index: 0 });
  const box = useRef(/** @type {any} */ (null));

  const top = Math.max(0, Math.min(Math.floor(scrollTop / ROW_PX), rows.length - VISIBLE_ROWS));
  const [from, to] = [Math.max(0, top - MARGIN_ROWS), top + VISIBLE_ROWS + MARGIN_ROWS];

  // If the focused row is gone, the row in its place takes over. That row is always rendered, so that it keeps the focus.
  const found = rows.findIndex(row => row.id === focus.id);
  const focused = found >= 0 ? found : Math.min(focus.index, rows.length - 1);
  const rendered = [...rows.keys()].filter(index => index === focused || (index >= from && index < to));

  // Scrolling can move the focused row within the document, which blurs it.
  const hadFocus = box.current?.contains(document.activeElement);
  const focusRow = (/** @type {boolean} */ preventScroll) => { if (hadFocus) box.current.querySelector('[tabindex="0"]')?.focus({ preventScroll }); };
  useLayoutEffect(() => focusRow(false), [focus]);
  useLayoutEffect(() => focusRow(true));

  const moveTo = (/** @type {number} */ wanted) => {
    const index = Math.max(0, Math.min(rows.length - 1, wanted));
    setFocus({ id: rows[index].id, index });
  };
  const pick = (/** @type {number} */ index) => {
    // "Show more" moves away when its rows arrive, and the first of them takes the focus.
    setFocus({ id: rows[index].kind === 'more' ? '' : rows[index].id, index });
    onPick(rows[index]);
  };
  const onKeyDown = (/** @type {KeyboardEvent} */ event) => {
    const row = rows[focused];
    const toggles = row.kind === 'folder' && event.key === (row.isOpen ? 'ArrowLeft' : 'ArrowRight');
    if (STEPS[event.key]) moveTo(focused + STEPS[event.key]);
    else if (toggles || event.key === 'Enter' || event.key === ' ') pick(focused);
    else return;
    event.preventDefault();
  };

  /** @param {number} index */
  const item = index => {
    const { id, kind, name, path, depth, isOpen, tag, keys, preview } = rows[index];
    return html`<li key=${id} role="treeitem" tabindex=${index === focused ? 0 : -1} title=${plain(path)} aria-level=${depth + 1}
        aria-expanded=${kind === 'folder' ? String(isOpen) : undefined} aria-selected=${String(kind === 'key' && path === selected)}
        style=${{ '--depth': depth, top: `${index * ROW_PX}px` }} onClick=${() => pick(index)}>
      <span class="twist" aria-hidden="true">${kind === 'folder' && (isOpen ? '▼' : '▶')}</span><span class="name">${shrinkable(name)}</span>
      ${tag && html`<span class="tag">${tag}</span>`}<span class="more nums">${keys ?? (preview && (preferences.hidesValues ? MASK : visible(preview)))}</span></li>`;
  };
  return html`<div class="rows" ref=${box} style=${{ height: `${Math.min(rows.length, VISIBLE_ROWS) * ROW_PX}px` }} onScroll=${(/** @type {any} */ event) => setScrollTop(event.target.scrollTop)}>
    <ul role="tree" aria-label="Keys" style=${{ height: `${rows.length * ROW_PX}px` }} onKeyDown=${onKeyDown}>${rendered.map(item)}</ul></div>`;
}

/** Renders a name that loses its middle if it does not fit. @param {string} name */
function shrinkable(name) {
  if (!name) return html`<i>the folder's own key</i>`;

  const characters = [...name];
  if (characters.length <= TAIL_CHARACTERS) return visible(name);
  return html`<span class="head">${visible(characters.slice(0, -TAIL_CHARACTERS).join(''))}</span><span>${visible(characters.slice(-TAIL_CHARACTERS).join(''))}</span>`;
}

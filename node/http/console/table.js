/** A table that can be filtered, sorted and paged, and that says when it lacks rows. */
import { html, useState } from './preact.js';
import { count, visible } from './format.js';

/**
 * @template T
 * @typedef {object} Column
 * @property {string} name
 * @property {(row: T) => string | number} [value] the value for sorting, and for filtering if it is text; numbers sort largest first
 * @property {(row: T) => any} [cell] the content, if it is not the value
 * @property {string} [style] the cell's CSS class
 */

const PAGE_ROWS = 100;
/** The number of rows that a view loads before the user asks for more. */
export const LOADED_ROWS = 10_000;

/**
 * @template T
 * @param {object} props
 * @param {string} props.name the plural noun for the rows
 * @param {Column<T>[]} props.columns
 * @param {T[]} props.rows
 * @param {(row: T) => string} props.id
 * @param {(() => void) | false} [props.onMore] loads more rows, if the node has more
 */
export function Table({ name, columns, rows, id, onMore }) {
  const [filter, setFilter] = useState('');
  const [order, setOrder] = useState('');
  const [wantedPage, setPage] = useState(0);

  const matching = sorted(filtered(rows, columns, filter), columns.find(column => column.name === order));
  const lastPage = Math.max(0, Math.ceil(matching.length / PAGE_ROWS) - 1);
  const page = Math.min(wantedPage, lastPage);
  const shown = matching.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS);

  const tools = html`<div class="row tools">
    <input class="field" placeholder="Filter…" aria-label=${`Filter the ${name}`} value=${filter} onInput=${(/** @type {any} */ event) => { setFilter(event.target.value); setPage(0); }} />
    <select class="field" aria-label=${`Sort the ${name}`} value=${order} onChange=${(/** @type {any} */ event) => { setOrder(event.target.value); setPage(0); }}>
      <option value="">Default order</option>
      ${columns.filter(column => column.value).map(column => html`<option value=${column.name}>By ${column.name.toLowerCase()}</option>`)}</select>
    ${(filter || lastPage > 0) && html`<span class="soft nums push" role="status">${shown.length ? `${count(page * PAGE_ROWS + 1)} to ${count(page * PAGE_ROWS + shown.length)} of ${count(matching.length)}` : 'No match'}</span>`}
    ${lastPage > 0 && html`<button class="button" aria-disabled=${String(page === 0)} onClick=${() => setPage(Math.max(0, page - 1))}>Previous</button>
      <button class="button" aria-disabled=${String(page === lastPage)} onClick=${() => setPage(Math.min(lastPage, page + 1))}>Next</button>`}</div>`;

  return html`${(rows.length > 1 || filter) && tools}
    ${onMore && html`<p class="old">Only the first ${count(rows.length)} ${name} are loaded. <button class="button" onClick=${onMore}>Load more</button></p>`}
    <table class="list" aria-label=${name}><thead><tr>${columns.map(column => html`<th>${column.name || html`<span class="vh">Actions</span>`}</th>`)}</tr></thead>
      <tbody>${shown.map(row => html`<tr key=${id(row)}>${columns.map(({ name, value, cell, style }) => html`<td class=${style} data-label=${name || undefined}>${cell ? cell(row) : visible(String(value?.(row)))}</td>`)}</tr>`)}</tbody></table>`;
}

/** @template T @param {T[]} rows @param {Column<T>[]} columns @param {string} filter */
function filtered(rows, columns, filter) {
  const text = filter.trim().toLowerCase();
  if (!text) return rows;

  const matches = (/** @type {string | number | undefined} */ value) => typeof value === 'string' && value.toLowerCase().includes(text);
  return rows.filter(row => columns.some(column => matches(column.value?.(row))));
}

const ALPHABET = new Intl.Collator('en', { numeric: true });

/** @template T @param {T[]} rows @param {Column<T> | undefined} column */
function sorted(rows, column) {
  const value = column?.value;
  if (!value) return rows;

  return rows.toSorted((first, second) => {
    const [a, b] = [value(first), value(second)];
    return typeof a === 'number' ? Number(b) - a : ALPHABET.compare(a, String(b));
  });
}

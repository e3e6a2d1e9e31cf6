/** Formats numbers, times, sizes and user text. The console never parses strings as HTML, which prevents XSS. */
import { html } from './preact.js';

/** @param {number} number */
export const count = number => number.toLocaleString('en');
/** Formats a number with its noun, as in `1 key` and `2 keys`. @param {number} number @param {string} noun */
export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? '' : 's'}`;
/** Lists the first of `total` names. @param {string[]} first @param {number} total */
export const listed = (first, total) => first.join(', ') + (total > first.length ? ', …' : '');

/** Formats a duration as the CLI does. @param {number} ms */
export function span(ms) {
  const s = Math.floor(ms / 1000);
  return s < 90 ? `${s} s` : s < 5400 ? `${Math.round(s / 60)} min` : s < 172800 ? `${Math.round(s / 3600)} h` : `${Math.round(s / 86400)} days`;
}

const UNITS = Object.entries({ GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10 });
/** Formats a number of bytes as the CLI does. @param {number} bytes */
export function size(bytes) {
  const [name, unit] = UNITS.find(([, unit]) => bytes >= unit) ?? [];
  if (!unit) return `${bytes} B`;

  // Rust rounds a tie to the even digit, and JavaScript rounds it up.
  const tenths = 10 * bytes / unit;
  const rounded = tenths % 2 === 0.5 ? Math.floor(tenths) : Math.round(tenths);
  return `${(rounded / 10).toFixed(1)} ${name}`;
}

/** Formats a time of day. Like the CLI, the console shows and reads all times in UTC. @param {number} ms */
export const clock = ms => `${new Date(ms).toISOString().slice(11, 19)} UTC`;
/** Formats a date and time with milliseconds, so that `--at` selects one revision. @param {number} ms */
export const timestamp = ms => `${new Date(ms).toISOString().slice(0, 23).replace('T', ' ')} UTC`;

const SECRET = /passw|pass\b|pwd|secret|token|credential|private|(api|access|[._-])key|:\/\/[^/\s:]*:[^/\s]*@/i;
/** Returns whether a key or any of its values suggests a secret. @param {...(string | null | undefined)} texts */
export const looksSecret = (...texts) => texts.some(text => SECRET.test(text ?? ''));

const HIDDEN = /([\u0000-\u001f\u007f-\u009f\u200e\u200f\u202a-\u202e\u2066-\u2069\ufeff])/;
/** @param {string} sign */
const escaped = sign => ({ '\n': '\\n', '\r': '\\r', '\t': '\\t' })[sign] ?? `\\u${sign.charCodeAt(0).toString(16).padStart(4, '0')}`;
/** Renders text with control characters and bidirectional marks as visible escapes. @param {string} text */
export const visible = text => text.split(HIDDEN).map((part, index) => (index % 2 ? html`<i class="sign">${escaped(part)}</i>` : part));
/** Escapes control characters and bidirectional marks like `visible`, but returns a string. @param {string} text */
export const plain = text => text.split(HIDDEN).map((part, index) => (index % 2 ? escaped(part) : part)).join('');
/** Quotes text for a POSIX shell. @param {string} text */
export const quoted = text => `'${text.replaceAll("'", "'\\''")}'`;

/** Renders a message, with the parts between backticks as code. @param {string} text */
export const prose = text => text.split(/`([^`]*)`/).map((part, index) => (index % 2 ? html`<code>${visible(part)}</code>` : visible(part)));

/** Percent-encodes a key for the path of a URL. @param {string} key */
export const path = key => key.split('/').map(encodeURIComponent).join('/');

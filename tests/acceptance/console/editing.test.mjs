// The editor changes only what was typed, and keeps a draft until its user saves or discards it.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { close, edit, open } from './browser.mjs';
import { Cluster, until } from './cluster.mjs';

const SEED = Number(process.env.SEED ?? 1);
const cluster = await Cluster.start(1);

/** Returns a function that picks from a list, with a seeded Lehmer generator. */
function picker(seed) {
  let state = seed * 7_919;
  return list => {
    state = state * 48_271 % 2_147_483_647;
    return list[state % list.length];
  };
}

const WORDS = ['echo', 'x', 'x', '007', 'Grüße', '😀', '#', '\u00a0', '\u2028', '\ufeff', '\u0000', '\u0085', '\\n', '"', '$HOME'];
const TEXT_GAPS = [' ', '  ', '\t', '\n', '\n', '\r\n', '\r\n', '\r', '\n\r', '\r\r\n', ' \n'];
const ESCAPES = ['x', ' ', 'é', '😀', '\\n', '\\r\\n', '\\r', '\\u000A', '\\u000D\\n', '\\t', '\\/', '/', '\\\\', '\\\\r', '\\"', '\\u00e9', '\\u00E9', '\\ud83d\\ude00', '\\ud800', '\\b', '\\u0000'];
const SCALARS = ['9007199254740993', '250.00', '-0', '1E+3', 'true', 'null', '"\\u00e9\\/"', '"a, b: [c]"', '{}', '[ ]'];

/** Returns a value in which the word `blue` appears `times` times, with its content type. */
function generate(pick, times) {
  const some = (...lists) => Array.from({ length: pick([0, 1, 2, 5, 9]) }, () => lists.map(pick).join('')).join('');
  const repeated = make => Array.from({ length: times }, make).join('');
  const kind = pick(['text', 'string', 'one line', 'several lines']);
  if (kind === 'text') return { type: 'text/plain', text: some(WORDS, TEXT_GAPS) + repeated(() => `blue${pick(TEXT_GAPS)}${some(WORDS, TEXT_GAPS)}`) + pick(['', 'end']) };
  if (kind === 'string') return { type: 'application/json', text: `"${some(ESCAPES)}${repeated(() => ` blue ${some(ESCAPES)}`)}"` };

  const gaps = kind === 'one line' ? ['', '', ' ', '  ', '\t', '\r'] : ['', ' ', '\n', '\r\n', '\n\t', '\r'];
  const fields = () => some(gaps, ['"id"', '"n"'], gaps, [':'], gaps, SCALARS, gaps, [',']);
  const colors = repeated(() => `${fields()}"c"${pick(gaps)}:${pick(gaps)}["blue"${pick(gaps)}],`);
  return { type: 'application/json', text: `{${colors}${fields()}"z":0${pick(gaps)}}` };
}

test(`typing over one word changes only its bytes (seed ${SEED})`, async () => {
  const pick = picker(SEED), page = await open(cluster.url(0));
  const values = [
    { type: 'text/plain', text: '#!/bin/sh\necho blue\n# pasted\r\nexit 0\n' },
    { type: 'application/json', text: '{"id": 9007199254740993, "c": "blue"}' },
    ...Array.from({ length: 60 }, () => generate(pick, 1)),
  ];
  for (const [index, { type, text }] of values.entries()) {
    const key = `value-${index}`;
    await cluster.putRaw(key, text, type);
    await edit(page, key);
    await page.$eval('textarea', area => {
      area.focus();
      area.setSelectionRange(area.value.indexOf('blue'), area.value.indexOf('blue') + 'blue'.length);
    });
    await page.keyboard.type('red');
    await page.keyboard.press('Control+s');
    await until(`${key} is saved`, async () => await cluster.raw(key) !== text);
    assert.equal(await cluster.raw(key), text.replace('blue', 'red'));
  }
  await close(page);
});

test(`edits in several places keep all other bytes, and any edit is stored as it is shown (seed ${SEED})`, async () => {
  const pick = picker(SEED), page = await open(cluster.url(0));
  const values = Array.from({ length: 3_000 }, () => ({ ...generate(pick, pick([1, 2, 3])), cut: pick([0, 1, 2, 7]), at: pick([0, 1, 5, 20]), typed: pick(['', '\n', 'a\nb', '"\\']) }));
  const results = await page.evaluate(async values => {
    const { formOf } = await import('./forms.js');
    return values.map(({ type, text, cut, at, typed }) => {
      const storedType = type === 'text/plain' ? type : null;
      const form = formOf(text, storedType, false);
      // Cutting the text between a CR and an LF rightly leaves one CRLF.
      const spliced = [...form.shown].toSpliced(at, /\r|\\r|\\u000D/.test(text) ? 0 : cut, typed).join('');
      const isShownAsTyped = form.isJson || formOf(form.stored(spliced), storedType, false).shown === spliced;
      return [form.stored(form.shown), form.stored(form.shown.replaceAll('blue', 'red')), isShownAsTyped];
    });
  }, values);
  for (const [index, { text }] of values.entries()) assert.deepEqual(results[index], [text, text.replaceAll('blue', 'red'), true], JSON.stringify(values[index]));
  await close(page);
});

test('new lines and new entries follow the style of their value', async () => {
  const page = await open(cluster.url(0));
  for (const [index, [type, before, typed, after]] of [
    ['text/plain', 'a\r\nb\r\n', 'a\nnew\nb\n', 'a\r\nnew\r\nb\r\n'],
    ['text/plain', 'a\nb\r\nc\n', 'a\nb\nnew\nc\n', 'a\nb\r\nnew\nc\n'],
    ['application/json', '{"a": 1, "b": [1, 2]}', '{\n"a": 1,\n"new": 0,\n"b": [2]}', '{"a": 1, "new": 0, "b": [2]}'],
    ['application/json', '{"a":1}', '{\n  "a": 1,\n  "b": 2\n}', '{"a":1,"b":2}'],
  ].entries()) {
    const key = `style-${index}`;
    await cluster.putRaw(key, before, type);
    await edit(page, key);
    await page.fill('textarea', typed);
    await page.keyboard.press('Control+s');
    await until(`${key} is saved`, async () => await cluster.raw(key) !== before);
    assert.equal(await cluster.raw(key), after);
  }
  await close(page);
});

test("undoing the typing at a conflict shows the other client's value", async () => {
  await cluster.put('undone', 'old');
  const page = await open(`${cluster.url(0)}#/keys/undone`);
  await page.press('textarea', 'x');
  await cluster.put('undone', 'theirs');
  await page.waitForSelector('[aria-label="Edit conflict"]');
  await page.keyboard.press('Control+z');
  await page.waitForSelector('#standing:has-text("as saved")');
  assert.equal(await page.inputValue('textarea'), 'theirs');
  await close(page);
});

test('a draft outlives its key, and can always be reached', async () => {
  await cluster.put('drafted', 'old');
  const page = await open(`${cluster.url(0)}#/keys/drafted`);
  await page.fill('textarea', 'mine');
  await page.click('article button:text-is("Delete")');
  await page.click('.toast button:text-is("Undo")');
  await page.waitForSelector('.toast:has-text("Undone")');
  await page.waitForSelector('[aria-label="Edit conflict"]', { state: 'detached' });
  assert.equal(await page.inputValue('textarea'), 'mine');

  await edit(page, 'never/saved');
  await page.fill('textarea', '{"half":');
  await cluster.putRaw('drafted', new Uint8Array([255, 0]), 'image/png');
  const reach = async (key, text) => {
    await page.click('nav >> text=Locks');
    await page.click('header button:text-is("2 drafts")');
    await page.click(`dialog li:has-text("${key}") >> text=Open`);
    assert.equal(await page.inputValue('textarea'), text);
  };
  await reach('never/saved', '{"half":');
  await reach('drafted', 'mine');
  await page.waitForSelector('[aria-label="Edit conflict"] .gone:has-text("ff")');

  await page.route('**/v1/**', route => route.abort());
  await reach('never/saved', '{"half":');
  await page.click('button:text-is("Discard")');
  await page.waitForSelector('header button:text-is("1 draft")');
  await close(page);
});

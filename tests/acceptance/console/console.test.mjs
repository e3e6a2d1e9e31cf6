// End-to-end tests of the console, in a real browser against real clusters.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, statfsSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { before, test } from 'node:test';
import { browser, close, confirm, figure, newKey, open, openAs, shows, signIn, ssoCluster, teamCluster, title } from './browser.mjs';
import { Cluster, proxy, until } from './cluster.mjs';

const AXE = readFileSync(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8');
const MANY = process.env.QUICK ? 20_000 : 1_000_000;
const HOSTILE = '<img src=x onerror=alert(1)>"\'`${1}';
let cluster;

before(async () => {
  cluster = await Cluster.start();
  await cluster.put('shop/config', { limit: 1 });
  await cluster.put('shop/flags/dark', true);
  await cluster.put(`guest/${HOSTILE}`, `<script>alert(2)</script>${HOSTILE}`);
});

test('the first render is fast', async () => {
  const requests = [], page = await open('about:blank');
  page.on('request', request => request.url().endsWith('icon.svg') || requests.push(request.url()));
  const begun = performance.now();
  await page.goto(cluster.url(0));
  await page.waitForSelector('.raft');
  const took = performance.now() - begun;
  figure(`first picture after ${took.toFixed(0)} ms, ${requests.length} requests and the icon`);
  assert.match(await page.textContent('header .tag'), /^cluster [0-9a-f]{8}$/);
  assert.deepEqual(requests.filter(url => url.includes('js-yaml')), []);
  if (took > 1_000) console.log('missed: the first picture took more than 1 s');
  await close(page);
});

test('the first view does not wait for the others, and says if they cannot be loaded', async () => {
  const page = await open('about:blank'), { promise: held, resolve: hold } = Promise.withResolvers();
  await page.route('**/editor.js', hold);
  await page.goto(cluster.url(0));
  await page.waitForSelector('.raft');
  await page.click('nav a:text-is("Keys")');
  await page.waitForSelector('main :text("Loading…")');

  await (await held).abort();
  await page.waitForSelector('main [role=alert]:text("Reload the page")');
  await page.unrouteAll();
  await page.reload();
  await page.waitForSelector('main .tree');
  await close(page);
});

test('user data is never rendered as HTML', async () => {
  const held = await fetch(cluster.url(0, 'v1/locks/hostile'), { method: 'POST', headers: { 'Balsa-Owner': encodeURIComponent(HOSTILE) } });
  assert.equal(held.status, 200);
  const key = encodeURIComponent(`guest/${HOSTILE}`);
  for (const hash of [`#/keys/${key}`, `#/keys/${key}?tab=history`, `#/keys/${key}?tab=use`, '#/changes', '#/locks', '#/load', `#/keys?search=${encodeURIComponent(HOSTILE)}`, `#/keys/x?at=999999`]) {
    const page = await open(cluster.url(0) + hash);
    await page.waitForSelector('main h1, main .tree');
    await page.waitForTimeout(300); // let the requests after the first render finish
    assert.equal(await page.locator('main img, main script').count(), 0, hash);
    await close(page);
  }
});

test('scheduled backups show their age, their destination and their error, as text', async () => {
  const plain = await open(cluster.url(0));
  await plain.waitForSelector('.raft');
  assert.equal(await plain.locator('[aria-label=Backups]').count(), 0);
  await close(plain);

  const folder = mkdtempSync(join(tmpdir(), 'balsa-backups-')), destination = join(folder, '<img src=x onerror=alert(1)>' + 'x'.repeat(60));
  writeFileSync(destination, ''); // a file in place of the directory
  const scheduled = await Cluster.start(1, ['--backup-to', destination, '--backup-interval-ms', '2s']);
  const page = await open(scheduled.url(0), { viewport: { width: 320, height: 800 } });
  const finding = page.locator('.todo:has-text("Scheduled backups have a problem")');
  assert.ok((await finding.textContent()).includes(`cannot create the directory ${destination}`));
  assert.equal(await finding.locator('ol').count(), 0);
  assert.deepEqual(await page.locator('.backups dd').allTextContents(), ['none known', 'every 2 s, not encrypted', destination]);
  assert.equal(await page.locator('main img').count(), 0);
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), 'long paths wrap');
  rmSync(destination);
  await finding.waitFor({ state: 'detached' });
  await until('a backup', async () => /^\d+ s old, \d+ B, revision 0$/.test(await page.textContent('.backups dd')));
  await close(page);
  await scheduled.stop();
  rmSync(folder, { recursive: true });
});

test('every link of the navigation opens its view', async () => {
  await fetch(cluster.url(0, 'v1/prefixes?prefix=limited/'), { method: 'PUT', body: '{"max_keys": 4321}' });
  const page = await open(cluster.url(0));
  await page.waitForSelector('.facts:has-text("Feature level")');
  for (const name of await page.locator('.nav a').allTextContents()) {
    await page.click(`.nav a:text-is("${name}")`);
    await page.waitForSelector(`.nav [aria-current]:text-is("${name}")`);
    if (name === 'Limits') await page.waitForSelector('tr:has-text("limited/"):has-text("4,321")');
  }
  await close(page);
});

test('keys are found by a part of their name, and values can be hidden', async () => {
  await cluster.put('vault/DB_Password', 'hunter2');
  await cluster.put('vault/port', 'fifty');
  const page = await open(cluster.url(0) + '#/keys/vault/port');
  await page.waitForSelector('.tree :text("fifty")');
  assert.doesNotMatch(await page.textContent('body'), /hunter2/);
  await page.click('text=Hide values');
  await page.click('[aria-label="Toggle dark mode"]');
  await page.reload();
  await page.waitForSelector('[role=treeitem]:has-text("port")');
  await page.waitForSelector('text=Reveal this value');
  assert.doesNotMatch(await page.textContent('body'), /fifty/);
  assert.equal(await page.getAttribute('html', 'data-theme'), 'dark');
  await page.fill('input[type=search]', 'b_pass');
  await page.click('.matches button:has-text("vault/DB_Password")');
  assert.equal(await page.locator('text=Delete vault/').count(), 0);
  await page.click('text=Reveal this value');
  assert.match(await page.inputValue('textarea'), /hunter2/);
  await close(page);
});

test('only a page of an allowed origin uses the API, and only with its own token', async () => {
  const site = createServer((_, response) => response.end()).listen(0, '127.0.0.1'), { port } = await until('a port', () => site.address());
  site.unref();
  const folder = mkdtempSync(join(tmpdir(), 'balsa-origin-')), key = join(folder, 'key');
  writeFileSync(key, execFileSync(process.env.BALSA_NODE, ['new-key']), { mode: 0o600 });
  const token = String(execFileSync(process.env.BALSA_NODE, ['admin-token', '--cluster-key', key])).trim();
  const guarded = await Cluster.start(1, ['--cluster-key', key, '--local-access', 'true', '--allowed-origins', `http://localhost:${port}`]);
  const page = await open(`http://localhost:${port}`);
  const increment = headers => page.evaluate(([url, headers]) => fetch(url, { method: 'POST', headers }).then(response => [response.status, response.headers.get('etag')], () => 'blocked'), [guarded.url(0, 'v1/increment/n'), headers]);
  assert.deepEqual(await increment({ Authorization: `Bearer ${token}` }), [200, '"1"']);
  assert.deepEqual(await increment({}), [401, null]);
  await page.goto(`http://127.0.0.1:${port}`);
  assert.deepEqual([await increment({ Authorization: `Bearer ${token}` }), await increment({})], ['blocked', 'blocked']);
  assert.equal(await (await fetch(guarded.url(0, 'n?raw'), { headers: { Authorization: `Bearer ${token}` } })).text(), '1');
  await page.context().close();
  await guarded.stop();
  rmSync(folder, { recursive: true });
});

test('a lock whose name has dot segments is released', async () => {
  const lock = cluster.url(0, `v1/locks/${encodeURIComponent('a/../b')}`);
  assert.equal((await fetch(lock, { method: 'POST', body: '{"ttl":"1h"}' })).status, 200);
  const page = await open(cluster.url(0) + '#/locks');
  await page.click('tr:has-text("a/../b") button');
  await page.click('dialog button:has-text("Release the lock")');
  await page.waitForSelector('.toast:has-text("Released.")');
  assert.equal((await (await fetch(lock)).json()).holder, null);
  await close(page);
});

test('behind a proxy, all requests stay under its path prefix', async () => {
  const server = await proxy('/team-a/balsa/', cluster.url(0, ''));
  const root = `http://127.0.0.1:${server.address().port}/team-a/balsa/`, page = await open('about:blank'), asked = [];
  page.on('request', request => asked.push(request.url()));
  for (const hash of ['ui', 'ui/#/keys/shop%2Fconfig?tab=history', 'ui/#/keys/shop%2Fconfig', 'ui/#/locks']) {
    await page.goto(root + hash);
    await page.waitForSelector('main h1:not(.vh)');
  }
  assert.deepEqual(asked.filter(url => !url.startsWith(root)), []);
  await close(page);
  server.closeAllConnections();
  server.close();
});

test('two pages edit the same key', async () => {
  const [one, other] = [await open(cluster.url(0) + '#/keys/shop%2Fconfig'), await open(cluster.url(1) + '#/keys/shop%2Fconfig')];
  const edit = async (page, text) => { await page.waitForSelector('textarea'); await page.fill('textarea', text); };
  await edit(one, '{"limit": 2}');
  await edit(other, '{"limit": 3}');
  await one.keyboard.press('Control+s');
  await one.waitForSelector('.toast.done');
  await other.waitForSelector('text=This key has changed');
  assert.match(await other.textContent('.diff'), /- +"limit": 2.*\+ +"limit": 3/s);
  await other.click('text=Save mine');
  const value = async () => (await (await fetch(cluster.url(0, 'v1/kv/shop/config'))).json()).value.limit;
  await until('mine is saved', async () => await value() === 3);
  await other.click('text=Undo');
  await until('it is taken back', async () => await value() === 2);
  await close(one);
  await close(other);
});

test('a deletion shows its author, and is reverted after a preview', async () => {
  for (const key of ['gone/a', 'gone/b']) await cluster.put(key, 'old');
  await fetch(cluster.url(0, 'v1/kv?prefix=gone/'), { method: 'DELETE' });
  await cluster.put('gone/b', 'new');
  const page = await open(`${cluster.url(0)}#/changes`), value = async key => (await (await fetch(cluster.url(0, `v1/kv/${key}`))).json()).value;
  const row = page.locator('tr:has-text("2 deleted"):has-text("gone/a"):has-text("UTC by anonymous")');
  await row.locator('text=Values').click();
  await page.waitForSelector('.diff:has-text("old")');
  await page.fill('main input.field', 'gone/a');
  await page.press('main input.field', 'Enter');
  await page.click('tr:has-text("1 deleted") button:has-text("Revert")');
  await page.waitForSelector("text=also reverts the revision's keys outside gone/a");
  await page.waitForSelector('text=changed since: 1 (gone/b)');
  assert.equal(await value('gone/a'), undefined);
  await page.click('dialog button:text-is("Revert")');
  await until('the key is back', async () => await value('gone/a') === 'old');
  assert.equal(await value('gone/b'), 'new');
  await close(page);
});

test('the revert of one batch offers the whole prefix deletion', async () => {
  await cluster.fill('batches/', 1500);
  await fetch(cluster.url(0, 'v1/kv?prefix=batches/'), { method: 'DELETE' });
  const page = await open(`${cluster.url(0)}#/changes`);
  await page.click('tr:has-text("500 deleted") button:has-text("Revert")');
  await page.click('dialog button:text-is("Include them")');
  await page.waitForSelector('text=Keys to restore: 1,500');
  await page.click('dialog button:text-is("Revert")');
  await page.waitForSelector('text=1,500 keys reverted');
  await close(page);
});

test('drafts survive, and undo restores binary values', async () => {
  await cluster.put('draft', 'old');
  const page = await open(`${cluster.url(0)}#/keys/draft`), now = async () => (await (await fetch(cluster.url(0, 'v1/kv/draft'))).json()).value;
  await page.fill('textarea', 'mine');
  await page.click('text=History');
  await page.click('[role=tab]:has-text("Value")');
  assert.equal(await page.inputValue('textarea'), 'mine', 'other tabs keep it');
  await cluster.put('draft', 'theirs');
  await page.waitForSelector('text=This key has changed');
  await page.press('textarea', 'Control+s');
  await page.waitForTimeout(300); // for a save that must not come
  assert.equal(await now(), 'theirs');
  await page.click('text=Take theirs');
  await until('their value', async () => await page.inputValue('textarea') === 'theirs');

  const bytes = new Uint8Array([0, 255, 1, 10]);
  await fetch(cluster.url(0, 'v1/kv/bytes'), { method: 'PUT', headers: { 'Content-Type': 'image/png' }, body: bytes });
  await page.goto(`${cluster.url(0)}#/keys/bytes`);
  await page.click('text=Delete');
  await page.click('.toast button:has-text("Undo")');
  const raw = async () => new Uint8Array(await (await fetch(cluster.url(0, 'v1/kv/bytes?raw'))).arrayBuffer());
  await until('the bytes are back', async () => Buffer.from(await raw()).equals(Buffer.from(bytes)));
  await close(page);
});

test('a past revision can be viewed and restored', async () => {
  const revision = async () => (await (await fetch(cluster.url(0, 'v1/kv/past'))).json()).revision;
  await cluster.put('past', 'first');
  const first = await revision();
  await cluster.put('past', 'second');
  const page = await open(`${cluster.url(0)}#/keys/past?at=${first}`);
  await until('the old value', async () => await page.inputValue('textarea') === 'first');
  await page.click('text=Restore this value');
  await confirm(page, 'Restore');
  await until('it is back', async () => (await (await fetch(cluster.url(0, 'v1/kv/past'))).json()).value === 'first');
  await close(page);
});

test('numbers stay as they are written', async () => {
  const text = '{"big":9007199254740993,"price":250.00}';
  await fetch(cluster.url(0, 'v1/kv/numbers'), { method: 'PUT', headers: { 'Content-Type': 'application/json' }, body: `{"value":${text}}` });
  const page = await open(cluster.url(0) + '#/keys/numbers');
  await page.waitForSelector('textarea');
  await page.fill('textarea', (await page.inputValue('textarea')).replace('"big"', '"large"'));
  await page.click('text=Save');
  await page.waitForSelector('.toast.done');
  assert.equal(await (await fetch(cluster.url(0, 'v1/kv/numbers?raw'))).text(), text.replace('big', 'large'));
  await close(page);
});

test('a folder is deleted after confirmation, and restored', async () => {
  await cluster.put('old/a', 1);
  await cluster.put('old/b/c', 'two');
  const page = await open(cluster.url(0) + '#/keys/old/a');
  await page.waitForSelector('[role=treeitem][aria-selected=true]'); // the tree shows where the key is
  await page.click('text=Delete old/…');
  await page.waitForSelector('dialog:has-text("deletes 2 keys")');
  assert.ok(await page.isDisabled('dialog button:has-text("Delete all keys")'));
  await page.fill('dialog input', 'old/');
  await page.click('dialog button:has-text("Delete all keys")');
  const keys = async () => (await (await fetch(cluster.url(0, 'v1/kv?prefix=old/'))).json()).items.length;
  await until('they are gone', async () => await keys() === 0);
  await cluster.put('old/a', 'new');
  await page.click('text=Restore them');
  await until('they are back', async () => await keys() === 2);
  assert.match(await (await fetch(cluster.url(0, 'v1/kv/old/a'))).text(), /"new"/, 'what somebody wrote meanwhile stays');
  await close(page);
});

test('strings are edited and compared as text', async () => {
  await cluster.put('config.yaml', 'a: 1\r\nb: 2\r\n');
  const page = await open(cluster.url(0) + '#/keys/config.yaml'), raw = async () => (await fetch(cluster.url(0, 'v1/kv/config.yaml?raw'))).text();
  assert.equal(await page.inputValue('textarea'), 'a: 1\nb: 2\n');
  await page.fill('textarea', 'a: 1\nb: 3\n');
  await page.press('textarea', 'Control+s');
  await until('the string is saved', async () => await raw() === JSON.stringify('a: 1\r\nb: 3\r\n'));
  await page.click('text=History');
  await until('the changed line is shown', async () => /a: 1\s*- b: 2\s*\+ b: 3/.test(await page.textContent('.diff')));
  await page.click('[role=tab]:has-text("Value")');
  await page.click('text=Show as JSON');
  await page.fill('textarea', '[1]');
  await page.press('textarea', 'Control+s');
  await until('the array is saved', async () => await raw() === '[1]');
  await close(page);
});

test('values of the etcd API keep their bytes and type', async () => {
  const put = { key: 'etcd/a', value_base64: btoa('blue'), content_type: '' }; // as the etcd API stores it
  assert.ok((await fetch(cluster.url(0, 'v1/txn'), { method: 'POST', body: `{"then":[${JSON.stringify({ put })}]}` })).ok);
  const stored = async () => (await fetch(cluster.url(0, 'v1/kv/etcd/a'))).json();
  const holds = value => until(value, async () => { const item = await stored(); return item.value === value && item.content_type === ''; });
  const page = await open(cluster.url(0) + '#/keys/etcd/a');
  assert.equal(await page.inputValue('textarea'), 'blue');
  await page.fill('textarea', 'green');
  await page.press('textarea', 'Control+s');
  await holds('green');
  await page.click('.toast button:has-text("Undo")');
  await holds('blue');
  await page.click('text=Delete etcd/…');
  await page.fill('dialog input', 'etcd/');
  await page.click('dialog button:has-text("Delete all keys")');
  await page.click('text=Restore them');
  await holds('blue');
  await close(page);
});

test('deeply nested JSON is shown in linear space', async () => {
  const deep = '['.repeat(30_000) + ']'.repeat(30_000);
  await fetch(cluster.url(0, 'v1/kv/deep'), { method: 'PUT', headers: { 'Content-Type': 'application/json' }, body: `{"value":${deep}}` });
  const page = await open(cluster.url(0) + '#/keys/deep'), shown = await page.inputValue('textarea');
  assert.ok(shown.length < 2 * deep.length && shown.replace(/\s/g, '') === deep, `${shown.length} characters`);
  await close(page);
});

test('the token is masked, and signing out forgets it', async () => {
  const page = await open('about:blank');
  await page.route('**/v1/**', route => {
    const { authorization, ...headers } = route.request().headers();
    return authorization === 'Bearer secret' ? route.continue({ headers }) : route.fulfill({ status: 401, json: { detail: 'A token is required.' } });
  });
  await page.goto(cluster.url(0) + '#/keys/shop%2Fconfig');
  await page.fill('dialog input[type=password]', 'secret');
  await page.keyboard.press('Enter');
  await page.waitForSelector('textarea');
  await page.click('text=Sign out');
  await page.waitForSelector('dialog input[type=password]');
  assert.deepEqual(await page.evaluate(() => [sessionStorage.length, document.querySelectorAll('textarea').length]), [0, 0]);
  await close(page);
});

test('a user with rights on one prefix sees its name and its locks, but not the load', async () => {
  const closed = await Cluster.secured(), { admin } = closed, call = closed.call.bind(closed);
  await call('PUT', 'v1/roles/jobs', { allow: [{ prefix: 'jobs/', can: ['lock'] }], members: ['worker'] });
  for (const name of ['jobs/x', 'other']) await call('POST', `v1/locks/${name}`, { ttl: '1h' });
  const page = await open(closed.url(0) + '#/locks');
  await page.waitForSelector('dialog:has-text("requires a token")');
  await signIn(page, 'wrong');
  await page.waitForSelector('dialog:has-text("was not accepted")');
  await signIn(page, (await call('POST', 'v1/tokens', { name: 'worker' })).token);
  await page.waitForSelector('text=Signed in as worker');
  await page.waitForSelector('h1:has-text("One lock is held.")');
  await page.click('nav >> text=Load');
  await page.waitForSelector('text=Only administrators');
  await page.click('text=Sign out');
  await signIn(page, admin);
  await page.waitForSelector('td:has-text("worker at 127.0.0.1")');
  await close(page);
  await closed.stop();
});

test('a lease shows its owner and keys, and the last request works in a shell', async () => {
  const closed = await Cluster.secured(), { admin } = closed, call = closed.call.bind(closed);
  await call('PUT', 'v1/kv/service/a?ttl=1h', { value: 1 });
  const page = await open(closed.url(0) + '#/locks');
  await page.fill('dialog input[type=password]', admin);
  await page.keyboard.press('Enter');
  await page.click('tr:has(td[data-label=Owner]:text-is("root")) summary');
  await page.click('details a:text-is("service/a")');

  // The write is held back, so that only the shell applies it.
  await page.route('**/v1/kv/**', route => route.request().method() === 'PUT' || route.continue());
  await page.fill('textarea', JSON.stringify(HOSTILE));
  await page.keyboard.press('Control+s');
  const command = await page.textContent('footer code:has-text("-X PUT")');
  assert.ok(!command.includes(admin), command);
  execFileSync('sh', ['-c', command], { env: { ...process.env, BALSA_TOKEN: admin }, stdio: 'ignore' });
  assert.equal((await call('GET', 'v1/kv/service/a')).value, HOSTILE);
  await close(page);
  await closed.stop();
});

test('a team member browses, finds and edits the keys of all their prefixes', async () => {
  const { team, token } = await teamCluster(), page = await openAs(token, `${team.url(0)}#/keys`);
  const holds = (key, value) => until(`${key} is ${value}`, async () => (await team.call('GET', `v1/kv/${key}`)).value === value);
  await shows(page, '[role=treeitem] .name', ['cart-', 'ops/banner', 'shared/', 'shop/']);
  await shows(page, '[role=treeitem]:has(.tag:text-is("read-only")) .name', ['shared/']);

  for (const name of ['cart-', 'cart-eu/', 'item']) await page.click(`[role=treeitem] .name:text-is("${name}")`);
  await page.waitForSelector('article h1:text-is("cart-eu/item")');
  for (const key of ['cart-eu/item', 'ops/banner', 'shop/flags/item']) {
    await page.goto(`${team.url(0)}#/keys/${key}`);
    await page.fill(`article:has(h1:text-is("${key}")) textarea`, 'second');
    await page.press('textarea', 'Control+s');
    await holds(key, 'second');
    await page.click('[role=tab]:text-is("History")');
    await page.click('.history button:has-text("Created at"):has-text("by root")');
    await page.click('text=Restore this value');
    await confirm(page, 'Restore');
    await holds(key, 'first');
  }

  await page.goto(`${team.url(0)}#/keys/shared/item`);
  await page.waitForSelector('text=You may read this key, but not change it.');
  assert.equal(await page.locator('main button:text-matches("^(Save|Delete)")').count(), 0);

  await page.fill('input[type=search]', 'item');
  await shows(page, '.matches button', ['cart-eu/item', 'shared/item', 'shop/flags/item']);
  await page.fill('input[type=search]', 'banner');
  await shows(page, '.matches button', ['ops/banner']);
  await page.fill('input[type=search]', '');

  await page.click('button:text-is("New key")');
  await page.click('dialog:has-text("under cart-, ops/banner (exactly), shop/.") >> text=Cancel');
  await newKey(page, 'shop/new');
  await page.fill('textarea', '1');
  await page.press('textarea', 'Control+s');
  await page.waitForSelector('[role=treeitem][aria-selected=true]:has-text("new")');
  await page.click('text=Delete shop/…');
  await page.fill('dialog input', 'shop/');
  await page.click('dialog button:has-text("Delete all keys")');
  await page.click('text=Restore them');
  await page.waitForSelector('text=2 keys restored.');

  await page.selectOption('.tree select', 'revision');
  await page.fill('dialog input', '4');
  await page.keyboard.press('Enter');
  await page.waitForSelector('text=You are viewing revision 4.');
  await close(page);
  await team.stop();
});

test('a team member sees and reverts the changes of all their prefixes', async () => {
  const { team, token } = await teamCluster(), keys = ['cart-eu/item', 'ops/banner', 'shop/flags/item', 'foreign/item'];
  const then = keys.map(key => ({ put: { key, value: 'second' } }));
  await team.call('POST', 'v1/txn', { then });
  const page = await openAs(token, `${team.url(0)}#/changes`);
  await shows(page, 'tbody td.mono', ['cart-eu/item, ops/banner, shop/flags/item', 'ops/banner', 'shared/item', 'cart-eu/item', 'shop/flags/item']);
  assert.equal(await page.locator('tr:has-text("shared/item") >> text=Revert').count(), 0);

  await page.click('tr:has-text("3 put") >> text=Values');
  await until('three diffs', async () => await page.locator('.diff:has-text("second")').count() === 3);
  await page.click('tr:has-text("3 put") >> text=Revert');
  await page.waitForSelector('dialog:has-text("not atomic"):has-text("you may not read all keys")');
  await page.click('dialog button:text-is("Revert")');
  await page.waitForSelector('text=3 keys reverted.');
  const values = await Promise.all(keys.map(async key => (await team.call('GET', `v1/kv/${key}`)).value));
  assert.deepEqual(values, ['first', 'first', 'first', 'second']);

  await page.fill('main input.field', 'foreign/');
  await page.press('main input.field', 'Enter');
  await page.waitForSelector('text=You do not have permission to read any keys with this prefix.');
  await close(page);
  await team.stop();
});

test('the other views serve a team member, and follow a change of their role', async () => {
  const { team, token } = await teamCluster();
  for (const name of ['shop/job', 'cart-job', 'shared/job', 'ops/banner', 'foreign/job']) await team.call('POST', `v1/locks/${name}`, { ttl: '1h' });
  for (const prefix of ['shop/', 'shared/', 'foreign/']) await team.call('PUT', `v1/prefixes?prefix=${prefix}`, { max_keys: 100 });
  const page = await openAs(token, team.url(0));
  await page.waitForSelector('.raft');
  await page.waitForSelector('.events li');

  await page.click('nav >> text=Locks');
  await shows(page, 'tbody td.mono', ['cart-job', 'ops/banner', 'shared/job', 'shop/job']);
  await shows(page, 'tr:has(button:text("Release")) td.mono', ['cart-job', 'ops/banner', 'shop/job']);
  await page.click('tr:has-text("ops/banner") button');
  await page.click('dialog button:has-text("Release the lock")');
  await page.waitForSelector('h1:text-is("3 locks are held.")');

  await page.click('nav >> text=Limits');
  await page.waitForSelector('[data-label=Size]');
  assert.deepEqual((await page.locator('tbody td.mono').allInnerTexts()).map(text => text.split(/\s/)[0]), ['shared/', 'shop/']);
  await page.click('nav >> text=Load');
  await page.waitForSelector('text=Only administrators can see the load');
  await page.click('nav >> text=Access');
  await page.waitForSelector('text=Your roles: shop.');
  await page.waitForSelector('tr:has(:text-is("shared/")) [data-label=May]:text-is("read")');
  await page.waitForSelector('td:text-is("ops/banner (exactly)")');
  assert.deepEqual(page.wrong, []);

  await page.click('nav >> text=Keys');
  await team.call('PUT', 'v1/roles/more', { allow: [{ prefix: 'foreign/', can: ['read'] }], members: ['mia'] });
  await page.waitForSelector('[role=treeitem]:has-text("foreign/")');
  await close(page);
  await team.stop();
});

test('a visitor who may read without a token can sign in to write', async () => {
  const { team, token } = await teamCluster();
  await team.call('PUT', 'v1/roles/anonymous', { allow: [{ prefix: 'shop/', can: ['read'] }] });
  const page = await open(`${team.url(0)}#/keys/shop/flags/item`);
  await page.waitForSelector('text=You may read this key, but not change it.');
  await page.click('header button:text-is("Sign in")');
  await signIn(page, token);
  await page.waitForSelector('button:text-is("Save")');
  await shows(page, 'header button:text("Sign")', ['Sign out']);

  // Without authentication, there is nothing to sign in to.
  await page.goto(`${cluster.url(0)}#/keys/shop/config`);
  await page.waitForSelector('button:text-is("Save")');
  await shows(page, 'header button:text("Sign")', []);
  await close(page);
  await team.stop();
});

test("an identity provider's token is pasted with its Bearer prefix", async () => {
  const { sso, issue } = await ssoCluster(), page = await open(`${sso.url(0)}#/keys`);
  await signIn(page, issue({ aud: 'other' }));
  await page.waitForSelector('dialog:has-text("was not accepted"):has-text("audience")');
  await signIn(page, ` Bearer ${issue()} `);
  await page.waitForSelector('text=Signed in as sso:ann');
  await shows(page, '[role=treeitem] .name', ['cart/', 'shop/']);
  await close(page);
  await sso.stop();
});

test('behind a proxy that passes a token, the console needs none of its own', async t => {
  const { sso, issue } = await ssoCluster(), added = { authorization: `Bearer ${issue()}` };
  const server = await proxy('/balsa/', sso.url(0, ''), added);
  t.after(() => { server.closeAllConnections(); server.close(); });
  const host = `127.0.0.1:${server.address().port}`;
  added.host = host; // an ingress keeps the browser's Host header
  const page = await open(`http://${host}/balsa/ui/#/keys`);
  await page.waitForSelector('text=Signed in as sso:ann');
  await shows(page, '[role=treeitem] .name', ['cart/', 'shop/']);
  await shows(page, 'dialog, header button:text("Sign")', []);

  await newKey(page, 'shop/limit');
  await page.fill('textarea', '5');
  await page.press('textarea', 'Control+s');
  await page.waitForSelector('.toast:has-text("Saved")');
  assert.equal((await sso.call('GET', 'v1/history?key=shop/limit')).revisions[0].author, 'sso:ann');

  added.authorization = `Bearer ${issue({ exp: Math.floor(Date.now() / 1000) - 3_600 })}`;
  await page.waitForSelector('dialog:has-text("expired"):has-text("reload the page")');
  await close(page);
  await sso.stop();
});

test('a new key is stored as JSON or as plain text', async () => {
  const page = await open(`${cluster.url(0)}#/keys`);
  for (const [key, choice, text, type] of [
    ['new/motd', 'Plain text', 'Grüße, "all"\n', 'text/plain'],
    ['new/digits', 'Plain text', '007', 'text/plain'],
    ['new/flag', null, 'false', 'application/json'],
    ['new/app.yaml', null, 'port: 80\n', 'text/plain'],
  ]) {
    await newKey(page, key);
    await page.fill('textarea', text);
    if (choice) await page.selectOption('[aria-label="Store as"]', choice);
    await page.click('button:text-is("Save")');
    await page.waitForSelector('#standing:has-text("as saved")');
    const stored = await fetch(cluster.url(0, `v1/kv/${key}?raw`));
    assert.deepEqual([await stored.text(), stored.headers.get('content-type')], [text, type]);
  }
  await close(page);
});

test('a file that no longer parses is saved only after a warning', async () => {
  const stored = async key => (await cluster.call('GET', `v1/kv/${key}`)).value;
  const putText = (key, body) => fetch(cluster.url(0, `v1/kv/${key}`), { method: 'PUT', headers: { 'Content-Type': 'text/plain' }, body });
  await putText('files/text.yaml', '{}');
  await putText('files/text.json', '{}');
  await cluster.put('files/string.YML', '{}');

  const page = await open('about:blank');
  for (const [key, broken] of [['files/text.yaml', 'a: 1\n b: 2\n'], ['files/string.YML', 'a: 1\na: 2\n'], ['files/text.json', '{\n"a" 1}']]) {
    await page.goto(`${cluster.url(0)}#/keys/${key}`);
    await page.fill(`article:has(h1:text-is("${key}")) textarea`, broken);
    await page.waitForSelector('#standing:has-text("Line 2:")');
    await page.press('textarea', 'Control+s');
    await page.click('dialog:has-text("may not be valid"):has-text("Line 2:") >> text=Cancel');
    assert.equal(await stored(key), '{}');

    await page.click('button:text-is("Save")');
    await page.click('dialog >> text=Save anyway');
    await page.waitForSelector('#standing:has-text("as saved")');
    assert.equal(await stored(key), broken);
  }

  // Several documents, merge keys and an application's own tags are valid.
  const valid = 'base: &base {a: !Ref x, b: !Join [c, d], e: !!binary aGk=}\nmore:\n  <<: *base\n  url: ${URL:none}\n---\n? [k]\n: !Map {f: 1}\n';
  await page.goto(`${cluster.url(0)}#/keys/files/text.yaml`);
  await page.fill('article:has(h1:text-is("files/text.yaml")) textarea', valid);
  await page.press('textarea', 'Control+s');
  await until('it is saved without a question', async () => await stored('files/text.yaml') === valid);
  await close(page);
});

test("a small cluster shows no size of 0 B, and Locks says that it omits etcd's locks", async () => {
  const small = await Cluster.start(1);
  await small.put('first', 1);
  const page = await open(small.url(0));
  await page.waitForSelector('.verdict .facts div:has-text("Keys") dd:text-is("1")');
  await until('the store is measured', async () => (await small.call('GET', 'v1/cluster')).diagnostics.store_bytes === 0);
  await page.reload();
  assert.doesNotMatch(await page.innerText('.verdict .facts'), /\b0 B/);

  await page.click('nav >> text=Locks');
  await page.waitForSelector('h1:text-is("No lock of the HTTP API is held.")');
  await page.waitForSelector('text=Locks taken through the etcd API are not listed');
  await close(page);
  await small.stop();
});

test('quotas, sizes and times read as in the CLI, in any time zone', async () => {
  await cluster.call('PUT', 'v1/prefixes?prefix=team/full/', { max_keys: 1, max_bytes: '10MiB' });
  await cluster.call('PUT', 'v1/prefixes?prefix=team/near/', { max_bytes: 1280, keep_history: '1MiB' });
  await cluster.put('team/full/a', 1);
  await cluster.put('team/near/a', 'x'.repeat(1100));

  const page = await open(cluster.url(0) + '#/limits', { timezoneId: 'Asia/Tokyo' });
  const cell = (prefix, column) => page.innerText(`tr:has-text("${prefix}") [data-label="${column}"]`);
  assert.equal(await cell('team/full/', 'Keys'), '1 of 1 full');
  assert.equal(await cell('team/full/', 'Size'), '12 B of 10.0 MiB');
  assert.equal(await cell('team/near/', 'Size'), '1.1 KiB of 1.2 KiB 86% full');

  await page.click('nav >> text=Cluster');
  const { events } = await cluster.call('GET', 'v1/samples');
  const time = new Date(events[0].at_ms).toLocaleTimeString('en-GB', { timeZone: 'UTC' });
  await page.waitForSelector(`.events time:text-is("${time} UTC")`);
  await close(page);

  for (const prefix of ['team/full/', 'team/near/']) await cluster.call('DELETE', `v1/prefixes?prefix=${prefix}`);
});

test('the tree and Changes mask the same secrets', async () => {
  await cluster.put('masked/password', 'hunter2');
  // The @ that marks this URL as a secret lies beyond the tree's preview.
  await cluster.put('masked/url', `postgres://app:hunter2${'x'.repeat(80)}@db`);
  await cluster.put('masked/former', { password: 'hunter2' });
  await cluster.put('masked/former', 'harmless');

  const page = await open(cluster.url(0) + '#/keys/masked/former');
  await page.waitForSelector('.tree :text("harmless")');
  assert.doesNotMatch(await page.textContent('body'), /hunter2/);

  await page.click('nav >> text=Changes');
  for (const key of ['password', 'url', 'former']) {
    await page.click(`tr:has-text("masked/${key}") >> text=Values`);
    await page.waitForSelector('text=Reveal this value');
    assert.doesNotMatch(await page.textContent('body'), /hunter2/);

    await page.click('text=Reveal this value');
    await page.waitForSelector('.diff:has-text("hunter2")');
  }
  await close(page);
});

test('kept changes are listed and reverted after a compaction', async () => {
  const cluster = await Cluster.start(1);
  const value = async () => (await cluster.call('GET', 'v1/kv/kept/a')).value;
  await cluster.put('other', 1);
  await cluster.call('POST', 'v1/compact', { revision: 1 });
  await cluster.call('PUT', 'v1/prefixes?prefix=kept/', { keep_history: '1MiB' });
  for (const text of ['first', 'second']) await cluster.put('kept/a', text);
  const then = ['kept/a', 'other'].map(key => ({ put: { key, value: 'third' } }));
  const { revision } = await cluster.call('POST', 'v1/txn', { then });
  await cluster.call('POST', 'v1/compact', { revision });

  const page = await open(cluster.url(0) + '#/keys/kept/a?tab=history');
  await page.waitForSelector('.diff:has-text("third")');

  await page.click('nav >> text=Limits');
  assert.match(await page.innerText('[data-label="Readable from"]'), /^revision 1, [\d-]+ [\d:.]+ UTC$/);

  await page.click('nav >> text=Changes');
  await page.fill('main input.field', 'kept/');
  await page.press('main input.field', 'Enter');
  for (const listed of [2, 3, 4]) {
    const row = page.locator(`tr:has(td:text-is("${listed}"))`);
    await row.locator('text=Values').click();
    await page.waitForSelector('.diff');
    await row.locator('text=Revert').click();
    await page.waitForSelector('dialog:has-text("only the keys under kept/")');
    await page.click(`dialog button:text-is("${listed === revision ? 'Revert' : 'Close'}")`);
  }
  await until('the change is reverted', async () => await value() === 'second');

  await page.goto(cluster.url(0) + '#/keys/kept/a?tab=history');
  await page.click('.history button:has-text(" at 2")');
  await page.click('text=Restore this value');
  await confirm(page, 'Restore');
  await until('the value is restored', async () => await value() === 'first');
  await close(page);
  await cluster.stop();
});

test('every view fits a phone and a laptop, also with long names', async () => {
  const long = 'long'.repeat(15);
  const key = `${long}/${long}${long}`;
  const cluster = await Cluster.start(1, ['--cluster-name', long]);
  await cluster.call('PUT', `v1/prefixes?prefix=${long}/`, { max_keys: 1, keep_history: '1MiB' });
  await cluster.put(key, long);
  await cluster.call('POST', `v1/locks/${long}`, { ttl: '1h' }, { 'Balsa-Owner': long + long });
  await cluster.queueFor(long, long + long);
  for (const region of ['eu', 'us']) await cluster.put(`payments-${region}.yaml`, `https://${long}.example/${long}`);

  for (const width of [1280, 360, 320]) {
    const page = await open('about:blank', { viewport: { width, height: 844 } });
    // On Kubernetes, members have long addresses.
    const body = JSON.stringify(await cluster.call('GET', 'v1/cluster')).replaceAll('127.0.0.1', long);
    await page.route('**/v1/cluster', route => route.fulfill({ body }));

    let screenshots = 0;
    // Fixed elements, such as the navigation, overflow without widening the page.
    const fits = async content => {
      await page.waitForSelector(content);
      const overflowing = await page.$$eval('html, nav, dialog', boxes =>
        boxes.filter(box => box.scrollWidth > box.clientWidth).map(box => box.tagName));
      assert.deepEqual(overflowing, [], `${page.url()} with ${content} at ${width} px`);
      if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${width}-${++screenshots}.png`) });
    };

    for (const [view, content] of [
      ['cluster', '.events li'],
      ['keys', '[role=treeitem]'],
      [`keys/${key}`, 'textarea'],
      [`keys/${key}?tab=history`, '.diff'],
      [`keys/${key}?tab=use`, '.use'],
      ['load', '[data-label=Caller]'],
      ['limits', '[data-label=Size]'],
      ['access', 'h1:text("Access") + *'],
      ['locks', '[data-label="Held by"]'],
      ['changes', 'text=Revert…'],
    ]) {
      await page.goto(`${cluster.url(0)}#/${view}`);
      await fits(content);
    }

    await page.click('button:text-is("Values")');
    await fits('.diff');
    await page.click('text=Revert…');
    await fits('dialog');
    await confirm(page, 'Cancel');

    // A long value does not take the room of its key's name.
    await page.click('nav >> text=Keys');
    const head = page.locator('[role=treeitem]:has-text("payments-eu.yaml") .head');
    assert.ok(await head.evaluate(text => text.scrollWidth <= text.clientWidth));
    await close(page);
  }
  await cluster.stop();
});

test('seven tabs', async () => {
  const context = await browser.newContext();
  for (let tab = 1; tab <= 7; tab++) {
    const page = await context.newPage();
    await page.goto(cluster.url(0) + '#/keys/shop%2Fconfig');
    await page.waitForSelector('textarea', { timeout: 5_000 });
  }
  await context.close();
});

test('accessibility: keyboard, narrow screens and axe', async () => {
  const page = await open(cluster.url(0));
  await page.waitForSelector('.raft');
  await page.keyboard.press('g');
  await page.keyboard.press('k');
  await page.waitForSelector('[role=treeitem]');
  await page.focus('[role=treeitem][tabindex="0"]');
  for (const key of ['ArrowDown', 'ArrowUp', 'End']) await page.keyboard.press(key);
  await page.keyboard.press('/');
  await page.keyboard.type('shop/conf');
  await page.waitForSelector('[role=treeitem]:has-text("config")');
  await page.focus('[role=treeitem][tabindex="0"]');
  await page.keyboard.press('Enter');
  await page.waitForSelector('textarea');
  await close(page);
  let views = 0;
  for (const colorScheme of ['light', 'dark']) {
    for (const width of [1280, 320]) {
      for (const hash of ['', '#/keys/shop%2Fconfig', '#/keys/shop%2Fconfig?tab=history', '#/changes', '#/locks', '#/load', '#/limits', '#/access']) {
        const page = await open(cluster.url(0) + hash, { colorScheme, viewport: { width, height: 800 }, bypassCSP: true });
        await page.waitForSelector('main h1:not(.vh)');
        await page.waitForTimeout(300);
        const wide = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
        assert.ok(wide <= 0, `${hash} at ${width} px scrolls sideways by ${wide} px`);
        await page.evaluate(AXE);
        const { violations } = await page.evaluate(() => window.axe.run({ runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa'] }));
        assert.deepEqual(violations.map(one => `${one.id}: ${one.nodes.map(node => node.target + ' ' + node.failureSummary).join('; ')}`), [], `${hash} ${colorScheme} ${width}`);
        views++;
        await close(page);
      }
    }
  }
  figure(`axe: 0 violations in ${views} views`);
});

test('many keys', async () => {
  await cluster.fill('many/', MANY);
  const page = await open(cluster.url(0) + '#/keys');
  await page.waitForSelector('text=many/');
  const begun = performance.now();
  await page.click('text=many/');
  await page.waitForSelector('text=0000003');
  const took = performance.now() - begun;
  const elements = await page.evaluate(() => document.querySelectorAll('*').length);
  const session = await page.context().newCDPSession(page);
  const { metrics } = await session.send('Performance.enable').then(() => session.send('Performance.getMetrics'));
  const heap = metrics.find(metric => metric.name === 'JSHeapUsedSize').value / 1e6;
  figure(`a folder of ${MANY.toLocaleString('en')} keys: first rows after ${took.toFixed(0)} ms, ${elements} elements, ${heap.toFixed(0)} MB`);
  assert.ok(took <= 500 && elements <= 3_000 && heap <= 50);
  await page.locator('.rows').evaluate(list => list.scrollTo(0, list.scrollHeight));
  await page.click('text=Show more');
  await page.waitForSelector('text=0000205');
  await page.fill('input[type=search]', 'shop/');
  await page.waitForSelector('[role=treeitem]:has-text("config")');
  await close(page);
});

test('a node is killed while a value is saved', async () => {
  const page = await open(cluster.url(0) + '#/keys/shop%2Fconfig');
  await page.waitForSelector('textarea');
  const seen = await (await fetch(cluster.url(0, 'v1/cluster'))).json();
  const leader = seen.members.find(member => member.leader).slot;
  if (leader === 0) await fetch(cluster.url(0, 'v1/cluster/transfer-leadership'), { method: 'POST' });
  const next = await until('another leader', async () => (await (await fetch(cluster.url(0, 'v1/cluster'))).json()).members.find(member => member.leader && member.slot !== 0));
  await page.fill('textarea', '{"limit": 77}');
  cluster.signal(next.slot, 'SIGKILL');
  await page.keyboard.press('Control+s');
  await page.waitForSelector('.toast:has-text("Saved at revision")');
  assert.equal((await (await fetch(cluster.url(0, 'v1/kv/shop/config'))).json()).value.limit, 77);
  await close(page);
});

test('the console and the CLI report the same verdict', async () => {
  const cluster = await Cluster.start(), page = await open(cluster.url(0));
  await until('all is well', async () => (await title(page)) === 'Your cluster is ready for its first key.');
  await cluster.put('first', 1);
  await until('all is well', async () => (await title(page)) === 'The cluster is healthy.');
  cluster.signal(2, 'SIGKILL');
  await until('one node is silent', async () => (await title(page)) === 'One node is unreachable. Writes continue.');
  assert.equal(await cluster.status(), await title(page));
  await page.waitForSelector('text=Slot 2 stopped responding.');
  cluster.signal(1, 'SIGSTOP');
  await until('writes have stopped', async () => (await title(page)) === 'Writes have stopped: this node cannot reach a quorum.');
  assert.equal(await cluster.status(), await title(page));
  cluster.signal(1, 'SIGCONT');
  await until('writes go on', async () => (await title(page)).endsWith('Writes continue.'));
  cluster.signal(0, 'SIGKILL');
  await until('the page has lost its node', () => page.isVisible('.lost'));
  assert.match(await title(page), /^(The cluster was healthy|Last known state) at /);
  await close(page);
  // Below the headroom, and below its half.
  const { bavail, bsize } = statfsSync(tmpdir());
  for (const [headroom, expected] of [[1.4, 'New data is rejected for lack of space.'], [1_000, 'Writes have stopped.']]) {
    // A new node would not start on a volume that is smaller than its headroom.
    const full = await Cluster.start(1, ['--disk-headroom-bytes', '0']);
    await full.restart(['--disk-headroom-bytes', String(Math.round(headroom * bavail * bsize))]);
    const other = await open(full.url(0));
    await until(expected, async () => (await title(other)) === expected && await other.isVisible('.todo'));
    assert.equal(await full.status(), expected);
    await close(other);
  }
});

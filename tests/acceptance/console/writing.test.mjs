// Every write is conditional on what the user saw, says what it skips, and keeps or asks about a TTL.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { close, confirm, edit, open, shows } from './browser.mjs';
import { Cluster, until } from './cluster.mjs';

const cluster = await Cluster.start(1);
const item = key => cluster.call('GET', `v1/kv/${encodeURIComponent(key)}`);
const holds = (key, text) => until(`${key} is ${text}`, async () => await cluster.raw(key) === text);
const focused = page => page.evaluate(() => document.activeElement.textContent);

/** Runs `interfere` just before the page's next write to a route reaches the node. */
const beforeWrite = (page, route, interfere) => page.route(
  `**/v1/${route}**`,
  async function handle(call) {
    if (call.request().method() !== 'GET' && interfere) {
      const run = interfere;
      interfere = null;
      await run();
    }
    await call.continue();
  },
);

test('no action on a key replaces a value that its user has not seen', async () => {
  const actions = {
    async save(page) {
      await page.fill('textarea', 'mine');
      await page.press('textarea', 'Control+s');
    },
    delete: page => page.click('article button:text-is("Delete")'),
    async restore(page) {
      await page.click('[role=tab]:text-is("History")');
      await page.click('.history button:has-text("Created")');
      await page.click('text=Restore this value');
      await confirm(page, 'Restore');
    },
    undo: page => page.click('.toast button:text-is("Undo")'),
  };
  for (const [name, act] of Object.entries(actions)) {
    await cluster.put(name, 'first');
    const page = await open(`${cluster.url(0)}#/keys/${name}`);
    await page.fill('textarea', 'second');
    await page.press('textarea', 'Control+s');
    await page.waitForSelector('.toast.done');

    await beforeWrite(page, `kv/${name}`, () => cluster.put(name, 'theirs'));
    await act(page);
    await page.waitForSelector('.toast.failed:has-text("This key has changed")');
    assert.equal(await cluster.raw(name), '"theirs"', name);
    await close(page);
  }
});

test('a restore from a past revision shows what another client has written', async () => {
  await cluster.put('past', 'first');
  const { revision } = await item('past');
  await cluster.put('past', 'second');
  const page = await open(`${cluster.url(0)}#/keys/past?at=${revision}`);
  await page.waitForSelector('textarea');

  await cluster.put('past', 'unseen');
  await page.click('text=Restore this value');
  await page.waitForSelector('dialog:has-text("This key has changed") .gone:has-text("unseen")');
  assert.equal(await cluster.raw('past'), '"unseen"');
  await close(page);
});

test('a key keeps its TTL, or the user chooses one', async () => {
  await cluster.putRaw('session', 'first', 'text/plain', '&ttl=1h');
  const { lease } = await item('session');
  const page = await open(`${cluster.url(0)}#/keys/session`);
  await page.fill('textarea', 'second');
  await page.press('textarea', 'Control+s');
  await holds('session', 'second');
  assert.equal((await item('session')).lease, lease);

  await page.click('article button:text-is("Delete")');
  await page.click('.toast:has-text("Deleted") button:text-is("Undo")');
  assert.ok(await page.isDisabled('dialog button:text-is("Undo")'));
  await page.fill('dialog input', 'soon');
  await confirm(page, 'Undo');
  await page.fill('dialog:has(.old) input', '2h');
  await confirm(page, 'Undo');
  await holds('session', 'second');
  assert.ok((await item('session')).ttl_ms > 3_600_000);

  // The key goes while it is edited.
  await page.waitForSelector('#standing:has-text("as saved")');
  await page.fill('textarea', 'third');
  await cluster.call('DELETE', 'v1/kv/session');
  await page.click('text=Save mine');
  await page.fill('dialog input', '5m');
  await confirm(page, 'Save');
  await holds('session', 'third');
  assert.ok((await item('session')).ttl_ms <= 300_000);

  await cluster.call('DELETE', 'v1/kv/session');
  await page.click('[role=tab]:text-is("History")');
  await page.click('.history li:last-child button');
  await page.click('.history:has(.add:has-text("first")) >> text=Restore this value');
  await page.fill('dialog input', 'never');
  await confirm(page, 'Restore');
  await holds('session', 'first');
  assert.equal((await item('session')).lease, undefined);
  await close(page);
});

test("a value of the etcd API keeps its type and another principal's lease", async () => {
  const secured = await Cluster.secured();
  await secured.call('PUT', 'v1/roles/shop', { allow: [{ prefix: 'shop/', can: ['read', 'write'] }], members: ['mia'] });
  const { token } = await secured.call('POST', 'v1/tokens', { name: 'mia' });
  const { lease } = await secured.call('POST', 'v1/leases', { ttl: '1h' });
  const then = [{ put: { key: 'shop/a', value_base64: btoa('blue'), content_type: '', lease } }];
  await secured.call('POST', 'v1/txn', { then });

  const page = await open(`${secured.url(0)}#/keys/shop/a`);
  await page.fill('dialog input', token);
  await page.keyboard.press('Enter');
  await page.waitForSelector(`.meta:has-text("by root"):has-text("lease ${lease} of another principal")`);
  await page.fill('textarea', 'green');
  await page.press('textarea', 'Control+s');
  await page.waitForSelector('.toast.done');
  const saved = await secured.call('GET', 'v1/kv/shop/a');
  assert.deepEqual([saved.value, saved.content_type, saved.lease], ['green', '', lease]);

  await page.click('text=Sign out');
  await page.fill('dialog input', secured.admin);
  await page.keyboard.press('Enter');
  await edit(page, 'shop/a');
  await page.waitForSelector(`.meta:has-text("lease ${lease} of root")`);
  await close(page);
  await secured.stop();
});

test('deleting and restoring a folder name the keys that they skip', async () => {
  for (const key of ['plain', 'changed', 'raced']) await cluster.put(`folder/${key}`, 1);
  for (const key of ['ttl-1', 'ttl-2']) await cluster.putRaw(`folder/${key}`, '1', 'text/plain', '&ttl=1h');
  const page = await open(`${cluster.url(0)}#/keys/folder/plain`);
  await page.click('text=Delete folder/…');
  await page.fill('dialog:has-text("deletes 5 keys") input', 'folder/');

  for (const key of ['added', 'changed']) await cluster.put(`folder/${key}`, 2);
  await beforeWrite(page, 'bulk', () => cluster.put('folder/raced', 2));
  await confirm(page, 'Delete all keys');
  await page.click('.toast.partial:has-text("3 keys deleted."):has-text("3 (folder/added, folder/changed, folder/raced)") >> text=Restore them');
  await page.waitForSelector('.toast.partial:has-text("1 key restored."):has-text("had a TTL"):has-text("2 (folder/ttl-1, folder/ttl-2)")');
  await shows(page, '[aria-level="2"] .name', ['added', 'changed', 'plain', 'raced']);
  await close(page);
});

test('a revert names the keys that changed after its preview', async () => {
  await cluster.call('POST', 'v1/bulk', { changes: ['pair/a', 'pair/b'].map(key => ({ key, revision: 0, value: 1 })) });
  const page = await open(`${cluster.url(0)}#/changes`);
  await page.click('tr:has-text("pair/a") >> text=Revert…');
  await page.waitForSelector('dialog:has-text("Keys to delete: 2")');
  await cluster.put('pair/b', 2);
  await confirm(page, 'Revert');
  await page.waitForSelector('.toast.partial:has-text("1 key reverted."):has-text("changed since: 1 (pair/b)")');
  await close(page);
});

test('an error stays until it is dismissed, and a dialog keeps the focus safe', async () => {
  const first = await cluster.call('POST', 'v1/locks/job', { ttl: '1h' });
  const page = await open('about:blank');
  await page.clock.install();
  await page.goto(`${cluster.url(0)}#/locks`);
  await page.press('tr:has(td:text-is("job")) button', 'Enter');
  await page.waitForSelector('dialog');
  assert.equal(await focused(page), 'Cancel');
  await page.keyboard.press('Enter');
  await until('the focus returns', async () => await focused(page) === 'Release…');

  await page.keyboard.press('Enter');
  await page.waitForSelector('dialog');
  await cluster.queueFor('job', 'next');
  await cluster.call('DELETE', `v1/locks/job?token=${first.token}`);
  await page.keyboard.press('Shift+Tab');
  await page.keyboard.press('Enter');
  await page.waitForSelector('.toast.failed:has-text("Nothing was released")');
  assert.equal((await cluster.call('GET', 'v1/locks/job')).holder.owner, 'next');

  await page.click('nav >> text=Limits');
  await page.clock.runFor(30_000);
  assert.ok(await page.isVisible('.toast.failed'));
  for (const key of ['g', 'm', 'Enter']) await page.keyboard.press(key);
  await page.waitForSelector('.toast', { state: 'detached' });
  await close(page);
});

test('a save shows its progress while the node is frozen, and is applied once', async () => {
  await cluster.put('frozen', 'first');
  const page = await open(`${cluster.url(0)}#/keys/frozen`);
  await page.fill('textarea', 'second');
  cluster.signal(0, 'SIGSTOP');
  try {
    await page.press('textarea', 'Control+s');
    await page.waitForSelector('.toast.running:has-text("Saving frozen"):has-text("not responding")');
    await page.fill('textarea', 'third');
  } finally {
    cluster.signal(0, 'SIGCONT');
  }

  await page.waitForSelector('.toast.done');
  assert.deepEqual([(await item('frozen')).version, await page.inputValue('textarea')], [2, 'third']);
  await page.press('textarea', 'Control+s');
  await holds('frozen', '"third"');
  await close(page);
});

test('keys with dot segments are edited, and their commands read them', async () => {
  await cluster.put('up', 'wrong key');
  const page = await open(cluster.url(0));
  for (const key of ['odd/../up', '..', '-dash']) {
    await edit(page, key);
    await page.fill('textarea', '"right key"');
    await page.press('textarea', 'Control+s');
    await page.waitForSelector('#standing:has-text("as saved")');

    await page.click('[role=tab]:text-is("Usage")');
    await page.waitForSelector('.use');
    for (const shown of await page.locator('.use code:not(:text("watch"))').allTextContents()) {
      const command = shown.replace(/^balsa/, '"$BALSA_CLI"');
      const output = execFileSync('sh', ['-c', command], { env: { ...process.env, BALSA_ENDPOINTS: cluster.url(0, '') }, stdio: 'pipe' });
      assert.match(String(output), /right key/, command);
    }
  }
  await close(page);
});

test('a key that is only written again with the same value can be saved, and a double click deletes it once', async () => {
  await cluster.put('heartbeat', 'alive');
  const page = await open(`${cluster.url(0)}#/keys/heartbeat`);
  await page.fill('textarea', 'draining');
  await beforeWrite(page, 'kv/heartbeat', () => cluster.put('heartbeat', 'alive'));
  await page.press('textarea', 'Control+s');
  await page.waitForSelector('#standing:has-text("as saved")');
  assert.equal(await cluster.raw('heartbeat'), '"draining"');

  await page.$eval('article .danger', button => { button.focus(); button.click(); button.click(); });
  await page.waitForSelector('.toast:has-text("Deleted")');
  await page.waitForSelector('.toast.running', { state: 'detached' });
  assert.equal(await page.locator('.toast.failed').count(), 0);
  await until('the focus stays in the editor', () => page.evaluate(() => document.activeElement.closest('article') !== null));
  await close(page);
});

test('a late preview does not replace the dialog that is open', async () => {
  for (const key of ['late', 'prompt']) await cluster.put(key, 1);
  const page = await open(`${cluster.url(0)}#/changes`), released = Promise.withResolvers();
  await beforeWrite(page, 'undo', () => released.promise);
  for (const key of ['late', 'prompt']) await page.click(`tr:has(td:text-is("${key}")) >> text=Revert…`);
  await page.waitForSelector('dialog:has-text("(prompt)")');

  released.resolve();
  await page.waitForSelector('.toast.running', { state: 'detached' });
  assert.match(await page.textContent('dialog'), /\(prompt\)/);
  await close(page);
});

// All state belongs to the signed-in user, and each user sees who holds and waits for what.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { close, confirm, edit, open, openAs, shows, signIn, ssoCluster, teamCluster } from './browser.mjs';
import { proxy, until } from './cluster.mjs';

const newToken = async (cluster, name) => (await cluster.call('POST', 'v1/tokens', { name })).token;
const everything = page => page.evaluate(() => [location.hash, document.documentElement.outerHTML, ...[...document.querySelectorAll('input, textarea')].map(field => field.value)].join());

/** Leaves a trace of mia in every kind of state: a saved value with its undo, a draft, an open folder and the last request. */
async function work(page) {
  await edit(page, 'shop/flags/item');
  await page.fill('textarea', 'private-value');
  await page.press('textarea', 'Control+s');
  await page.waitForSelector('.toast.done');
  await page.fill('textarea', 'private-draft');
}

test('a revoked token takes every view with it, and only the same user gets the drafts back', async () => {
  const { team, token } = await teamCluster();
  const page = await openAs(token, `${team.url(0)}#/keys`);
  await work(page);

  for (const view of ['Keys', 'Cluster', 'Changes', 'Locks', 'Load', 'Limits', 'Access']) {
    await page.click(`nav >> text=${view}`);
    await team.call('DELETE', 'v1/tokens?name=mia');
    await page.waitForSelector('dialog:has-text("not accepted")');
    assert.doesNotMatch(await everything(page), /private|shop|mia\b/, view);
    await signIn(page, await newToken(team, 'mia'));
    await page.waitForSelector('header button:text-is("1 draft")');
  }

  await edit(page, 'shop/flags/item');
  assert.equal(await page.inputValue('textarea'), 'private-draft');
  await team.call('DELETE', 'v1/tokens?name=mia');
  await signIn(page, team.admin);
  await page.waitForSelector('[role=treeitem]');
  assert.doesNotMatch(await everything(page), /private|flags|draft/);
  await page.evaluate(() => history.go(-8)); // to where mia edited the key
  await until('an entry of the history', () => page.evaluate(() => history.state.user === 'root' && navigation.canGoForward));
  assert.doesNotMatch(await everything(page), /private|flags|draft/);
  await edit(page, 'shop/flags/item');
  assert.equal(await page.inputValue('textarea'), 'private-value');
  await close(page);
  await team.stop();
});

test("signing out asks about drafts, and stops the user's writes", async () => {
  const { team, token } = await teamCluster();
  const page = await openAs(token, `${team.url(0)}#/keys`);
  await work(page);
  await page.click('text=Sign out');
  await confirm(page, 'Cancel');
  await page.waitForSelector('text=Signed in as mia');
  assert.equal(await page.inputValue('textarea'), 'private-draft');

  let attempts = 0;
  await page.clock.install();
  await page.route('**/v1/kv/**', route => { attempts++; route.abort(); });
  await page.press('textarea', 'Control+s');
  await page.waitForSelector('.toast.running:has-text("Retrying")');
  await page.click('text=Sign out');
  await confirm(page, 'Sign out anyway');
  await page.waitForSelector('dialog input[type=password]');
  assert.doesNotMatch(await everything(page), /private|shop|mia\b/);

  const attemptsOfMia = attempts;
  await signIn(page, team.admin);
  await page.waitForSelector('text=Signed in as root');
  await page.clock.runFor(4_000);
  await page.waitForSelector('[role=treeitem]');
  assert.equal(attempts, attemptsOfMia);
  await close(page);
  await team.stop();
});

test("a proxy's next user cannot save the previous one's draft", async t => {
  const { sso, issue } = await ssoCluster(), added = { authorization: `Bearer ${issue()}` };
  const server = await proxy('/', sso.url(0, ''), added);
  t.after(() => { server.closeAllConnections(); server.close(); });
  added.host = `127.0.0.1:${server.address().port}`;
  const page = await open(`http://${added.host}/ui/#/keys/shop/limit`);
  await page.fill('textarea', '"private-draft"');

  added.authorization = `Bearer ${issue({ sub: 'bob' })}`;
  await page.keyboard.press('Control+s');
  await page.waitForSelector('text=Signed in as sso:bob');
  assert.doesNotMatch(await everything(page), /private/);
  assert.equal((await sso.call('GET', 'v1/kv?prefix=shop/')).items.length, 0);
  await close(page);
  await sso.stop();
});

test('a draft can still be read after its user has lost the permission', async () => {
  const { team, token } = await teamCluster();
  const page = await openAs(token, `${team.url(0)}#/keys`);
  await work(page);
  await team.call('PUT', 'v1/roles/shop', { allow: [{ prefix: 'shared/', can: ['read'] }], members: ['mia'] });
  await page.waitForSelector('text=this draft cannot be saved');
  assert.equal(await page.inputValue('textarea'), 'private-draft');
  await page.context().close();
  await team.stop();
});

test('the console and the CLI name the holder and the waiters of a lock, in order', async () => {
  const { team, token } = await teamCluster(), asMia = { Authorization: `Bearer ${token}` };
  for (const name of ['shop/job', 'shared/job']) await team.call('POST', `v1/locks/${name}`, { ttl: '1h' }, { 'Balsa-Owner': 'vm: sleep' });
  await team.queueFor('shared/job', 'hidden');
  await team.queueFor('shop/job', 'vm: sleep', asMia);
  await team.queueFor('shop/job', 'vm: sleep');

  const page = await openAs(token, `${team.url(0)}#/locks`);
  await shows(page, '[data-label="Held by"]', ['vm: sleep (root)', 'vm: sleep (root)']);
  await shows(page, '.queue li', ['vm: sleep (mia)', 'vm: sleep (root)']);
  await shows(page, 'tr:has-text("shared/job") [data-label=Waiting]', ['1']);

  const later = Array.from({ length: 10 }, (_, index) => `host-${9 - index}`);
  for (const owner of later) await team.queueFor('shop/job', owner);
  const queue = ['vm: sleep (mia)', 'vm: sleep (root)', ...later.map(owner => `${owner} (root)`)];
  await page.press('summary:text-is("12 waiting")', 'Enter');
  await shows(page, '.queue li', queue);
  assert.deepEqual((await team.cli('locks', 'shop/')).trim().split('\t').slice(-2), ['root', queue.map(waiter => waiter.replace(/^(.*) \(/, '"$1" (')).join(', ')]);
  await close(page);
  await team.stop();
});

test('Limits shows a quota above the prefixes of a member, and sorts and filters', async () => {
  const { team, token } = await teamCluster();
  await team.call('PUT', 'v1/roles/more', { allow: [{ prefix: 'services/shop/', can: ['read', 'write'] }], members: ['mia'] });
  for (const [prefix, max_keys] of [['services/', 7], ['shared/', 100], ['shop/', 2]]) await team.call('PUT', `v1/prefixes?prefix=${prefix}`, { max_keys });

  const page = await openAs(token, `${team.url(0)}#/limits`);
  const keys = async () => (await page.locator('[data-label=Keys]').allInnerTexts()).join('; ');
  await until('the quotas', async () => await keys() === 'at most 7; 1 of 100; 1 of 2');
  await page.selectOption('[aria-label="Sort the prefixes"]', 'Quota used');
  await until('the fullest first', async () => await keys() === '1 of 2; 1 of 100; at most 7');
  await page.fill('[aria-label="Filter the prefixes"]', 'shar');
  await until('one row', async () => await keys() === '1 of 100');
  await close(page);
  await team.stop();
});

test('a visitor sees the locks that the role anonymous allows, also after a wrong token', async () => {
  const { team } = await teamCluster();
  await team.call('PUT', 'v1/roles/anonymous', { allow: [{ prefix: 'shop/', can: ['read', 'lock'] }] });
  await team.call('POST', 'v1/locks/shop/job', { ttl: '1h' });
  const page = await open(`${team.url(0)}#/locks`);
  await page.click('header button:text-is("Sign in")');
  await signIn(page, 'wrong');
  await page.click('dialog:has-text("not accepted") >> text=Cancel');
  await page.click('text=Try without a token');
  await shows(page, 'td.mono', ['shop/job']);
  await close(page);
  await team.stop();
});

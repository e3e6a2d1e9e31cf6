// Every view says when its data is old or incomplete, follows changes, and recovers.
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { close, confirm, edit, open, shows, title } from './browser.mjs';
import { Cluster, until } from './cluster.mjs';

/** Each view, with an element that it shows once it has loaded the data of `populate`. */
const VIEWS = {
  cluster: '.raft',
  keys: '[role=treeitem]',
  'keys/shop/color': 'textarea',
  'keys/shop/color?tab=history': '.diff',
  'keys?search=olo': '.matches button',
  changes: 'td.mono',
  locks: 'td.mono',
  load: 'td.mono',
  limits: 'td.mono',
  access: 'td.mono',
};
/** The views that need no quorum, because they show what the node itself knows. */
const LOCAL_VIEWS = ['cluster', 'load'];
const SINGLE_NODE = ['--cluster-name', 'single'];

async function populate(cluster) {
  await cluster.call('PUT', 'v1/prefixes?prefix=shop/', { max_keys: 100 });
  await cluster.put('shop/color', 'blue');
  await cluster.call('POST', 'v1/locks/nightly', { ttl: '1h' });
}

/** Opens each view in a page of its own. */
async function openAll(cluster) {
  const pages = {};
  for (const [view, content] of Object.entries(VIEWS)) {
    pages[view] = await open(`${cluster.url(0)}#/${view}`);
    await pages[view].waitForSelector(content);
  }
  return pages;
}
const onAll = (pages, check) => Promise.all(Object.entries(pages).map(([view, page]) => check(page, view)));
async function recovers(page, view) {
  await page.waitForSelector('.lost', { state: 'detached', strict: false });
  await page.waitForSelector(VIEWS[view]);
}

test('every view reports a frozen node and a lost quorum, and recovers', async () => {
  const cluster = await Cluster.start();
  await populate(cluster);
  const pages = await openAll(cluster);

  for (const node of [0, 1]) cluster.signal(node, 'SIGSTOP');
  await onAll(pages, async (page, view) => {
    await page.waitForSelector('.lost:has-text("No response"):has-text("The data below is from")');
    assert.ok(await page.locator(VIEWS[view]).count(), `${view} keeps its data`);
  });
  assert.match(await title(pages.cluster), /^The cluster was healthy at /);

  // A view that is first opened during the outage says so too.
  await pages.limits.click('nav >> text=Changes');
  await pages.limits.waitForSelector('main:has(h1:text("Changes")):not(:has-text("Reading the history"))');
  await pages.limits.click('nav >> text=Limits');

  cluster.signal(0, 'SIGCONT');
  cluster.signal(2, 'SIGSTOP');
  await onAll(pages, (page, view) => LOCAL_VIEWS.includes(view) || page.waitForSelector('.lost:has-text("No quorum") a[href="#/cluster"]'));
  await pages.cluster.waitForSelector('h1:has-text("cannot reach a quorum")');
  await pages.load.waitForSelector('text=These figures are incomplete');
  assert.equal(await title(pages.locks), 'One lock was held.');
  await shows(pages.locks, '[data-label="Expires in"]', ['unknown', 'unknown']);

  for (const node of [1, 2]) cluster.signal(node, 'SIGCONT');
  await onAll(pages, recovers);
  await onAll(pages, close);
  await cluster.stop();
});

test('every view follows the data after a restart of its node, and the charts have a gap', async () => {
  const cluster = await Cluster.start(1, SINGLE_NODE);
  await populate(cluster);
  const pages = await openAll(cluster);
  await pages.cluster.waitForSelector('.plot path[d*=L]', { state: 'attached' });

  await cluster.halt('SIGKILL');
  await onAll(pages, page => page.waitForSelector('.lost:has-text("No response")'));
  await cluster.run(1, SINGLE_NODE);
  await cluster.put('shop/color', 'green');
  await cluster.put('cologne', 1);
  await cluster.call('POST', 'v1/locks/weekly', { ttl: '1h' });
  await cluster.call('PUT', 'v1/prefixes?prefix=cart/', { max_keys: 100 });

  await onAll(pages, recovers);
  const news = {
    keys: '[role=treeitem]:has-text("cologne")',
    'keys/shop/color': '.editor:has-text("green")',
    'keys/shop/color?tab=history': '.diff:has-text("green")',
    'keys?search=olo': '.matches :text("cologne")',
    changes: 'td:text("cologne")',
    locks: 'td:text("weekly")',
    limits: 'td:has-text("cart/")',
  };
  await onAll(pages, (page, view) => news[view] && page.waitForSelector(news[view]));
  await until('two lines', async () => (await pages.cluster.getAttribute('.plot path', 'd')).split('M').length > 2);
  await onAll(pages, close);
  await cluster.stop();
});

test('a page that meets another cluster says so, and writes nothing that was meant for the first', async () => {
  const cluster = await Cluster.start(1, SINGLE_NODE);
  await cluster.put('color', 'first');
  const page = await open(`${cluster.url(0)}#/keys/color`);
  await page.fill('textarea', 'draft');

  await cluster.halt('SIGKILL');
  await page.press('textarea', 'Control+s');
  await page.waitForSelector('.toast.running:has-text("Retrying")');
  await page.route('**/v1/**', route => route.abort());
  rmSync(join(cluster.folder, 'node-1'), { recursive: true });
  await cluster.run(1, SINGLE_NODE);
  await cluster.put('color', 'second'); // with the revision that the save expects
  await page.unroute('**/v1/**');

  await page.waitForSelector('text=This address now leads to another cluster.');
  await page.waitForSelector('.toast.failed');
  await page.waitForSelector('[aria-label="Edit conflict"]');
  assert.equal(await cluster.raw('color'), '"second"');
  await close(page);
  await cluster.stop();
});

test('1,500 keys, locks and leases are counted, reachable and live', async () => {
  const cluster = await Cluster.start(1);
  await cluster.fill('many/', 1_500);
  for (let first = 0; first < 1_500; first += 100) {
    await Promise.all(Array.from({ length: 100 }, (_, index) => cluster.call('POST', `v1/locks/job-${String(first + index).padStart(4, '0')}`, { ttl: '1h' })));
  }

  const page = await open(`${cluster.url(0)}#/locks`);
  await page.waitForSelector('h1:text-is("1,500 locks are held.")');
  await shows(page, '.tools [role=status]', ['1 to 100 of 1,500', '1 to 100 of 1,500']);
  await page.click('button:text-is("Next")');
  await page.waitForSelector('td:text-is("job-0199")');
  await page.fill('[aria-label="Filter the locks"]', 'JOB-1499');
  await shows(page, '[aria-label=locks] td.mono', ['job-1499']);

  await page.click('nav >> text=Keys');
  await page.click('[role=treeitem]:has-text("many/"):has-text("1,000+")');
  await page.waitForSelector('text=0000001');
  await page.keyboard.press('End');
  await page.dblclick('text=Show more');
  const rowCount = () => page.$eval('[role=tree]', list => list.offsetHeight / 32);
  await until('one more page', async () => await rowCount() === 402);
  for (const expected of [602, 802, 1_002, 1_202, 1_402, 1_501]) {
    await page.keyboard.press('End');
    await page.waitForSelector('[role=treeitem]:focus:has-text("Show more")');
    await page.keyboard.press('Enter');
    await until(`${expected} rows`, async () => await rowCount() === expected);
  }

  await page.keyboard.press('End');
  await cluster.put('many/0001499', 'changed');
  await cluster.call('DELETE', 'v1/kv/many/0001498');
  await cluster.put('many/0001500', 'added');
  await page.waitForSelector('[role=treeitem]:has-text("0001500"):has-text("added")');
  await page.waitForSelector('[role=treeitem]:has-text("0001499"):has-text("changed")');
  assert.equal(await page.locator('[role=treeitem]:has-text("0001498")').count(), 0);

  await page.click('text=Delete many/…');
  await page.waitForSelector('dialog:has-text("deletes 1,500 keys")');
  await page.fill('dialog input', 'many/');
  await confirm(page, 'Delete all keys');
  await page.click('.toast:has-text("1,500 keys deleted.") >> text=Restore them');
  await page.waitForSelector('text=1,500 keys restored.');

  // A history that is longer than one page of the API.
  for (let first = 0; first < 1_500; first += 100) await Promise.all(Array.from({ length: 100 }, () => cluster.call('POST', 'v1/increment/visits')));
  await page.click('nav >> text=Changes');
  for (const rows of [50, 100, 200, 400, 800]) {
    await until(`${rows} rows`, async () => await page.locator('tbody tr').count() === rows);
    await page.click('button:text-is("Show more")');
  }
  await page.waitForSelector('td:text("many/0000000")');
  await close(page);
  await cluster.stop();
});

test('a dead member causes one event, and no text has backticks', async () => {
  const cluster = await Cluster.start();
  await cluster.put('first', 1);
  const page = await open(cluster.url(0));
  cluster.signal(2, 'SIGKILL');
  await page.waitForSelector('text=Slot 2 stopped responding.');
  cluster.signal(1, 'SIGKILL');
  await page.waitForSelector('text=Slot 1 stopped responding.');
  await page.waitForSelector('h1:has-text("cannot reach a quorum")');
  const { at_ms } = await cluster.call('GET', 'v1/samples');
  await until('three more samples', async () => (await cluster.call('GET', `v1/samples?after=${at_ms.at(-1)}`)).at_ms.length >= 3);

  await shows(page, '.events span:text("respond")', ['Slot 1 stopped responding.', 'Slot 2 stopped responding.']);
  assert.doesNotMatch(await page.innerText('main'), /`/);
  await close(page);
  await cluster.stop();
});

test('any two versions are compared, however long they are', async () => {
  const cluster = await Cluster.start(1);
  const numbers = Array.from({ length: 100_000 }, (_, index) => index);
  await cluster.put('numbers', numbers);
  await cluster.put('numbers', numbers.with(10, -1));
  await cluster.put('numbers', numbers.with(10, -1).with(90_000, -2));
  await cluster.put('numbers', numbers.toReversed());

  const page = await open(`${cluster.url(0)}#/keys/numbers?tab=history`);
  await page.waitForSelector('.diff button:has-text("Show more")');
  await page.click('.history button:has-text("Changed at 3")');
  await shows(page, '.diff .add', ['+   -2,']);
  await page.selectOption('.history select', 'Created at 1');
  await shows(page, '.diff .add', ['+   -1,', '+   -2,']);

  for (const [before, after, marks] of [['a\r\nb\n', 'a\nb\n', ['\\r', '']], [`${'x '.repeat(9_000)}one`, `${'x '.repeat(9_000)}two`, ['one', 'two']]]) {
    for (const text of [before, after]) await cluster.putRaw('text', text, 'text/plain');
    await edit(page, 'text');
    await page.click('[role=tab]:text-is("History")');
    await shows(page, '.diff mark', marks);
    assert.ok((await page.textContent('.diff')).length < 1_000);
  }
  await close(page);
  await cluster.stop();
});

test('a slow link makes the data old, but not the node silent', async () => {
  const cluster = await Cluster.start(1);
  const folders = Array.from({ length: 30 }, (_, index) => `f${index}/`);
  for (const folder of folders) await cluster.put(`${folder}a`, 1);
  const page = await open(`${cluster.url(0)}#/keys`);
  for (const folder of folders) await page.evaluate(async folder => (await import('./session.js')).session.openFolders.set(folder, 200), folder);
  await page.waitForSelector('[aria-level="2"]');

  const network = await page.context().newCDPSession(page);
  const delay = latency => network.send('Network.emulateNetworkConditions', { offline: false, latency, downloadThroughput: -1, uploadThroughput: -1 });
  await network.send('Network.enable');
  await delay(2_000);
  await page.waitForSelector('.lost');
  await shows(page, '.lost:not(:has-text("Still updating. The data below is from"))', []);

  await delay(0);
  await page.waitForSelector('.lost', { state: 'detached' });
  await close(page);
  await cluster.stop();
});

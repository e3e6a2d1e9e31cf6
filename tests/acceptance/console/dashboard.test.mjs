// Tests each panel of the Grafana dashboard in the state that it is meant to reveal. One Prometheus scrapes
// all clusters, so every fault must show beside a healthy cluster. The tests build on each other.
import assert from 'node:assert/strict';
import { randomBytes, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { Cluster, freePorts, until } from './cluster.mjs';
import { Dashboard, PANELS } from './dashboard.mjs';

// Neither the namespace nor the job alone identifies a cluster.
const HEALTHY = 'staging/orders';
const FAILING = 'live/orders';
const ETCD_ONLY = 'live/kubernetes';
const FULL = 'live/full';
const EDITED = 'live/edited';

const dashboard = new Dashboard();
const directory = mkdtempSync(join(tmpdir(), 'balsa-dashboard-'));
const untested = new Set(PANELS.map(panel => panel.title));
let healthy, failing, full, etcdPort, replays = [];

const positive = value => value > 0;
/** A tile shows NaN as a red "unknown". */
const UNKNOWN = Number.NaN;

/**
 * Waits until a panel shows a value, or one that passes a test, for a cluster. `legend` selects series by a
 * part of their name. `load` runs before each attempt, because a rate needs continuing requests.
 */
async function shows(title, cluster, expected, { legend = '', load } = {}) {
  const { targets } = PANELS.find(panel => panel.title === title);
  const isExpected = typeof expected === 'function' ? expected : value => Object.is(value, expected);
  untested.delete(title);

  let series;
  await until(`${title} shows ${expected} for ${cluster} ${legend}`, async () => {
    await load?.();
    series = (await Promise.all(targets.map(target => dashboard.query(target)))).flat();
    const selected = series.filter(one => one.legend.startsWith(cluster) && one.legend.includes(legend));
    return selected.some(one => isExpected(one.value));
  }).catch(error => assert.fail(`${error.message}; it shows ${JSON.stringify(series)}`));
}

/** Serves a copy of a node's metrics, in which a test can set the states that are brief or need a bug. */
async function replay(text) {
  const server = createServer((_, response) => response.setHeader('Content-Type', 'text/plain').end(text));
  await once(server.listen(0, '127.0.0.1'), 'listening');

  const set = (name, value) => {
    const samples = new RegExp(`^(${name}(?:{.*})?) .*$`, 'gm');
    assert.match(text, samples);
    text = text.replace(samples, `$1 ${value}`);
  };
  return { server, set };
}

before(async () => {
  healthy = await Cluster.start(1, ['--backup-to', join(directory, 'backups'), '--backup-interval-ms', '2s']);
  failing = await Cluster.start();

  etcdPort = await freePorts(1);
  const etcdOnly = await Cluster.start(1, ['--etcd-listen', `127.0.0.1:${etcdPort}`]);

  const backups = ['--backup-to', join(directory, 'lost'), '--backup-interval-ms', '2s'];
  full = await Cluster.start(1, ['--quota-bytes', '16MiB', ...backups]);

  const metrics = await (await fetch(healthy.url(0, 'metrics'))).text();
  replays = [await replay(metrics), await replay(metrics)];

  await dashboard.start({
    [HEALTHY]: [healthy.port],
    [FAILING]: [0, 1, 2].map(slot => failing.port + slot),
    [ETCD_ONLY]: [etcdOnly.port],
    [FULL]: [full.port],
    [EDITED]: replays.map(({ server }) => server.address().port),
  });
});

after(async () => {
  await dashboard.stop();
  for (const { server } of replays) server.close();
  await Promise.all(Cluster.all.map(cluster => cluster.stop()));
  rmSync(directory, { recursive: true });
});

test('the dashboard shows each healthy cluster with its own figures', async () => {
  for (const [cluster, size] of [[HEALTHY, 1], [FAILING, 3]]) {
    await shows('Leader known', cluster, 1);
    await shows('Role', cluster, 1);
    for (const title of ['Voters', 'Voters that answer', 'Availability']) await shows(title, cluster, size);
    for (const title of ['Members silent', 'Storage full', 'Members with data problems', 'Digest mismatch']) {
      await shows(title, cluster, 0);
    }
    await shows('Versions', cluster, size);
  }

  await healthy.put('first', 1);
  await shows('Revision', HEALTHY, 1);
  await shows('Revision', FAILING, 0);
  await shows('Between members', FAILING, positive);
});

test('the dashboard shows HTTP requests', async () => {
  const load = async () => {
    await healthy.call('PUT', 'v1/kv/a', { value: 1 }, { 'Idempotency-Key': randomUUID() });
    await fetch(healthy.url(0, 'v1/kv/missing'));
  };

  await shows('Requests', HEALTHY, positive, { legend: 'PUT', load });
  await shows('Latency, 99th percentile', HEALTHY, positive, { legend: 'PUT', load });
  await shows('Refusals and errors', HEALTHY, positive, { legend: '4xx', load });
  await shows('Replies remembered', HEALTHY, positive, { legend: 'keys' });
});

test('the dashboard serves a cluster that only clients of etcd use', async () => {
  const key = btoa('a');
  const call = (path, body) =>
    fetch(`http://127.0.0.1:${etcdPort}/v3/${path}`, { method: 'POST', body: JSON.stringify(body) });
  const load = async () => {
    await call('kv/put', { key, value: key });
    await call('kv/range', { key, revision: 1e9 });
  };

  await shows('Requests', ETCD_ONLY, positive, { legend: 'etcd put', load });
  await shows('Latency, 99th percentile', ETCD_ONLY, positive, { legend: 'etcd put', load });
  await shows('Refusals and errors', ETCD_ONLY, positive, { legend: '4xx etcd', load });
  for (const stage of ['Persist', 'Commit', 'Apply']) {
    await shows(`${stage}, median and 99th percentile`, ETCD_ONLY, positive, { load });
  }
  await shows('Entries in a synced batch', ETCD_ONLY, positive, { load });
  await shows('Indexes', ETCD_ONLY, index => index > 20, { legend: 'applied', load });

  const watch = () => call('watch', { create_request: { key } });
  const watches = await Promise.all(Array.from({ length: 10 }, watch));
  await shows('Connections', ETCD_ONLY, open => open >= watches.length);
  await Promise.all(watches.map(response => response.body.cancel()));
});

test('the dashboard shows backups that have stopped', async () => {
  await shows('Age of the newest backup', FULL, positive, { legend: ' age' });

  // A backup may recreate the directory between the two steps.
  await until('a file replaces the destination', () => {
    rmSync(join(directory, 'lost'), { recursive: true });
    writeFileSync(join(directory, 'lost'), '');
    return true;
  });

  const load = () => full.put('changed', 1);
  await shows('Backup errors', FULL, 1, { load });
  await shows('Age of the newest backup', FULL, seconds => seconds > 6, { legend: ' age' });
});

test('the dashboard shows a full prefix and a full store', async () => {
  await full.call('PUT', 'v1/prefixes?prefix=team/', { max_keys: 1 });
  await full.put('team/a', 1);
  await shows('Quota use', FULL, 100, { legend: 'prefix' });
  await shows('Rejections by limit', FULL, positive, { load: () => assert.rejects(full.put('team/b', 1)) });

  // The writes fail once the store is full.
  const load = () => full.put(randomUUID(), randomBytes(600_000).toString('base64')).catch(() => {});
  await shows('Storage full', FULL, 1, { load });
  await shows('Quota use', FULL, percent => percent > 80, { legend: 'store' });
  await shows('Log, store, overlay', FULL, bytes => bytes > 10e6);
  await shows('Storage full', HEALTHY, 0);
});

test('the dashboard shows the trouble of one member', async () => {
  for (const [title, metric, value] of [
    ['Members with data problems', 'balsa_store_damaged', 1],
    ['Members with data problems', 'balsa_store_damaged', 0],
    ['Members with data problems', 'balsa_integrity_problems', 1],
    ['Snapshots', 'balsa_snapshots_in_progress', 1],
    ['Writes in flight', 'balsa_writes_in_flight', 500],
    ['Disk left', 'balsa_disk_available_bytes', 4096],
  ]) {
    replays[0].set(metric, value);
    await shows(title, EDITED, value);
  }
});

test('the dashboard compares digests only at the same index', async () => {
  replays[0].set('balsa_digest', 7);
  for (const member of replays) member.set('balsa_digest_index', 256);
  await shows('Digest mismatch', EDITED, 1);

  replays[0].set('balsa_digest_index', 512);
  await shows('Digest mismatch', EDITED, 0);
});

test('each query has data, names the cluster of each series, and follows the selection', async () => {
  const names = [HEALTHY, FAILING, ETCD_ONLY, FULL, EDITED];
  const clustersOf = series => new Set(series.map(one => one.legend.split(' ')[0]));

  for (const target of PANELS.flatMap(panel => panel.targets)) {
    for (const name of clustersOf(await dashboard.query(target))) assert.ok(names.includes(name), target.expr);

    const selected = await dashboard.query(target, ...FULL.split('/'));
    assert.deepEqual([...clustersOf(selected)], [FULL], target.expr);
  }
});

test('the dashboard shows the loss of a member, of the quorum, and of all nodes', async () => {
  await failing.call('POST', 'v1/cluster/transfer-leadership');
  await shows('Leader changes', FAILING, positive);
  await shows('Term', FAILING, term => term > 1);

  const { members } = await failing.call('GET', 'v1/cluster');
  const leader = members.find(member => member.leader).slot;
  const followers = [0, 1, 2].filter(slot => slot !== leader);

  failing.signal(followers[0], 'SIGKILL');
  await shows('Members silent', FAILING, 1);
  await shows('Voters that answer', FAILING, 2);
  await shows('Lag', FAILING, positive, { legend: `slot ${followers[0]}`, load: () => failing.put('a', 1, leader) });
  await shows('Trouble between members', FAILING, positive, { legend: 'dials failed' });

  failing.signal(followers[1], 'SIGKILL');
  await shows('Leader known', FAILING, 0);
  await shows('Members silent', FAILING, UNKNOWN);
  await shows('Availability', FAILING, 0, { legend: 'know a leader' });

  failing.signal(leader, 'SIGKILL');
  await shows('Availability', FAILING, 0, { legend: 'scraped' });
  await shows('Leader known', FAILING, 0);
});

test('no tile keeps its last value after a cluster has died at once', async () => {
  full.process.kill('SIGKILL');

  for (const { title } of PANELS.filter(panel => panel.type === 'stat')) {
    await shows(title, FULL, ['Leader known', 'Voters that answer'].includes(title) ? 0 : UNKNOWN);
  }
  await shows('Leader known', HEALTHY, 1);
});

test('every panel has a test', () => assert.deepEqual([...untested], []));

// Checks the TypeScript library's listings, range deletions, stale reads and other calls of the HTTP API against real nodes.
// BALSA_NODE names the node's binary. `api_cases.py` has the same cases for Python.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { after, before, describe, test } from 'node:test';
import { Txn, Unavailable, connect } from 'balsa-client';

/** More than two pages of a listing, and more than two batches of a deletion. */
const MANY = 2_100;
const COUNT_PAGE_KEYS = 100_000;
const TXN_OPERATIONS_MAX = 128;

/** Returns addresses whose ports are below the range of outgoing connections. */
async function freeAddresses(count) {
  const found = [];
  for (let port = 20_000 + Math.floor(Math.random() * 10_000); found.length < count; port++) {
    const probe = createServer().listen(port, '127.0.0.1');
    try {
      await once(probe, 'listening');
    } catch {
      continue;
    }
    await once(probe.close(), 'close');
    found.push(`127.0.0.1:${port}`);
  }
  return found;
}

/** Starts an empty cluster, and returns each node's `endpoint` and its function `stop`. */
async function cluster(size) {
  const addresses = await freeAddresses(2 * size);
  const peers = addresses.slice(size).map((address, slot) => `${slot}=${address}`);

  return addresses.slice(0, size).map((endpoint, slot) => {
    const command = ['serve', '--slot', slot, '--listen', endpoint, '--peer-listen', addresses[size + slot]];
    command.push('--initial-peers', peers.join(), '--founding-wait-ms', '0');
    const cwd = mkdtempSync(`${tmpdir()}/balsa-`);
    const node = spawn(process.env.BALSA_NODE, command, { cwd, env: {}, stdio: 'ignore' });
    const exited = once(node, 'exit');

    async function stop() {
      node.kill('SIGKILL');
      await exited;
      rmSync(cwd, { recursive: true, force: true });
    }
    return { endpoint, stop };
  });
}

describe('one node', () => {
  let node, db;
  before(async () => {
    [node] = await cluster(1);
    db = connect(node.endpoint, { timeoutMs: 60_000 });
  });
  after(() => db.close().finally(node.stop));

  async function fill(keys) {
    for (let offset = 0; offset < keys.length; offset += TXN_OPERATIONS_MAX) {
      const txn = new Txn();
      for (const key of keys.slice(offset, offset + TXN_OPERATIONS_MAX)) txn.put(key, 1);
      await db.txn(txn);
    }
    return keys;
  }

  const numbered = (prefix, length = MANY) => Array.from({ length }, (_, number) => prefix + String(number).padStart(6, '0'));
  const keysOf = items => items.map(item => item.key);

  test('listings cross pages in both orders', async () => {
    const keys = await fill(numbered('order/'));
    await fill(['order', 'order0']);

    assert.deepEqual(await db.keys('order/'), keys);
    assert.deepEqual(await db.keys('order/', { descending: true }), keys.toReversed());
    assert.deepEqual(await db.keys({ start: keys[5], end: keys[8], descending: true }), [keys[7], keys[6], keys[5]]);
    assert.deepEqual(keysOf(await db.range('order/', { descending: true, limit: 1_500 })), keys.toReversed().slice(0, 1_500));
  });

  test('a cursor continues at the same revision', async () => {
    const keys = await fill(numbered('cursor/'));
    const first = await db.range('cursor/', { limit: 1_050, cursor: null });
    const lastKeys = await db.keys('cursor/', { limit: 3, descending: true });
    await db.deletePrefix('cursor/');

    const { cursor, revision } = first.filter(() => false);
    const second = await db.range('cursor/', { limit: 1_050, cursor, revision });
    assert.deepEqual(keysOf([...first, ...second]), keys);
    assert.deepEqual([second.revision, second.cursor], [revision, undefined]);
    assert.deepEqual(await db.keys('cursor/', { descending: true, cursor: lastKeys.cursor }), keys.toReversed().slice(3));
    assert.deepEqual(await db.keys('cursor/', { revision }), keys);
    await assert.rejects(db.range('other/', { cursor }), /another range/);
  });

  test('a delimiter lists keys and folders in one order', async () => {
    const names = [...numbered('level/'), 'level/\uffee', 'level/\u{1f600}'];
    const level = names.map((name, number) => name + '/'.repeat(number % 2));
    await fill(level.flatMap(name => (name.endsWith('/') ? [`${name}a`, `${name}b/c`] : [name])));

    assert.deepEqual(await db.keys('level/', { delimiter: '/' }), level);
    const first = await db.keys('level/', { delimiter: '/', limit: 1_002 });
    assert.deepEqual(first, level.slice(0, 1_002));
    assert.deepEqual(await db.keys('level/', { delimiter: '/', cursor: first.cursor }), level.slice(1_002));
  });

  test('a count crosses pages', async () => {
    const keys = await fill(numbered('count/', COUNT_PAGE_KEYS + 2));
    const revision = await db.put('count0', 1);
    await db.delete(keys[0]);

    assert.equal(await db.count('count/'), keys.length - 1);
    assert.equal(await db.count('count/', { revision }), keys.length);
    assert.equal(await db.count({ start: keys[1], end: keys[4] }), 3);
    assert.equal(await db.count('count/none'), 0);
  });

  test('a range deletion stays within its bounds', async () => {
    const keys = await fill(numbered('delete/'));
    for (const bounds of [['', keys.at(-1)], [keys[0]], [keys[0], { end: keys[1] }], [keys[0], keys[9], { limit: 1 }]])
      await assert.rejects(db.deleteRange(...bounds), TypeError);

    assert.equal(await db.deleteRange(keys[1], keys.at(-1)), MANY - 2);
    assert.deepEqual(await db.keys('delete/'), [keys[0], keys.at(-1)]);
  });

  test('ttlMs', async () => {
    await db.increment('ttl/window', 1, { ttlMs: 600_000 });
    await db.put('ttl/lasting', 1);

    assert.ok(Math.abs((await db.ttlMs('ttl/window')) - 570_000) < 31_000);
    assert.deepEqual([await db.ttlMs('ttl/lasting'), await db.ttlMs('ttl/missing')], [undefined, undefined]);
  });

  test('a watch has previous items on request', async () => {
    const [full, plain] = [await db.watch('watch/', { previous: true }), await db.watch('watch/')];
    await db.put('watch/a', new Uint8Array([255]));
    await db.put('watch/a', 2);
    await db.delete('watch/a');

    async function previousValues(watch) {
      const values = [];
      for await (const change of watch) if (values.push(change.previous?.value) === 3) return values;
    }
    assert.deepEqual(await previousValues(full), [undefined, new Uint8Array([255]), 2]);
    assert.deepEqual(await previousValues(plain), [undefined, undefined, undefined]);
  });

  test('another process sees a holder and uses its token', async () => {
    const lock = await db.lock('job', { ttlMs: 60_000 });
    const { token, owner } = await db.holder('job');
    const fenced = new Txn().ifLock({ name: 'job', token });
    assert.equal(token, lock.token);
    assert.ok(owner.endsWith(`: ${process.pid}`));
    assert.equal((await db.txn(fenced)).succeeded, true);

    await lock.close();
    assert.equal(await db.holder('job'), undefined);
    assert.equal((await db.txn(fenced)).succeeded, false);
  });
});

test('without a quorum, only stale reads work', async context => {
  const [survivor, other] = await cluster(2);
  const writer = connect(survivor.endpoint, { timeoutMs: 60_000 });
  const db = connect(survivor.endpoint, { timeoutMs: 2_000 });
  context.after(() => Promise.all([writer.close(), db.close(), survivor.stop(), other.stop()]));

  await writer.put('a', 1);
  await writer.get('a'); // waits until this node has applied the write
  await other.stop();

  const options = { stale: true };
  await assert.rejects(db.get('a'), Unavailable);
  assert.equal(await db.get('a', options), 1);
  assert.equal((await db.range('a', options))[0].value, 1);
  assert.deepEqual([await db.keys('a', options), await db.count('a', options)], [['a'], 1]);
});

// Cases that concern only TypeScript: values that JSON would change, options, bursts, and cancellation.
import assert from 'node:assert/strict';
import { Blob } from 'node:buffer';
import { createHook } from 'node:async_hooks';
import { mkdtempSync, readdirSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
import { ClusterChanged, Conflict, LockLost, OutcomeUnknown, Txn, connect } from 'balsa-client';

const db = connect();
await db.put('bytes', new Uint8Array([97]).buffer, { contentType: 'image/png' });
assert.deepEqual(await db.get('bytes'), new Uint8Array([97]));
await assert.rejects(db.put('a', { file: new Blob(['x']) }), TypeError);
await assert.rejects(db.put('a', '1', { contentType: 'application/json' }), TypeError);
await assert.rejects(db.put('a', 1, { if_revision: 7 }), TypeError);
await db.put('large', { id: 2 ** 60 });
await assert.rejects(db.update('large', value => ({ ...value, n: 1 })), RangeError);

process.env.BALSA_EXPECTED_CLUSTER = '0123456789abcdef';
const other = connect();
delete process.env.BALSA_EXPECTED_CLUSTER;
for (const call of ['get', 'mirror']) await assert.rejects(other[call]('elsewhere'), ClusterChanged);
await assert.rejects(other.put('elsewhere', 1), ClusterChanged);
await other.close();
assert.equal(await db.get('elsewhere'), undefined);

const fence = await db.lock('fence');
assert.equal((await db.txn(new Txn().put('fenced', 'held'), { fence })).succeeded, true);
assert.equal((await db.txn(new Txn().ifAbsent('fenced').put('fenced', 'absent'), { fence })).succeeded, false);
await fence.close();
await assert.rejects(db.txn(new Txn().put('fenced', 'lost'), { fence }), LockLost);
assert.equal(await db.get('fenced'), 'held');

const stop = new AbortController();
let rival;
await db.lead('stopping', 1, async () => {
  stop.abort();
  rival = await db.lock('stopping', { waitMs: 4_000 }).catch(error => error);
}, { ttlMs: 3_000, signal: stop.signal });
assert.equal(rival.code, 'lock_busy');

const impatient = connect({ timeoutMs: 2_000 });
await assert.rejects(impatient.update('contended', () => db.put('contended', 1)), Conflict);
await impatient.close();

const items = await db.range('ts/'), revision = await db.put('ts/a', 1);
const firstOf = async iterable => { for await (const first of iterable) return first; };
assert.deepEqual([items, (await firstOf(await db.watch('ts/', { after: items.revision }))).revision], [[], revision]);

const options = { cacheFile: `${mkdtempSync('cache')}/ts`, fallback: { a: 0 } }, down = connect('https://127.0.0.1:1', { timeoutMs: 300 });
assert.equal((await down.mirror('ts/', options)).get('a'), 0);
await (await db.mirror('ts/', options)).close();
const stale = await down.mirror('ts/', options);
assert.deepEqual([stale.get('a'), stale.stalenessMs], [1, Infinity]);
await down.close();

const openFiles = () => readdirSync('/proc/self/fd').length;
const busy = connect({ timeoutMs: 90_000 }), held = await busy.lock('burst', { ttlMs: 5_000 });
await Promise.all(Array.from({ length: 3_000 }, (_, number) => busy.put(`burst/${number}`, 1).then(() => assert.ok(openFiles() < 150))));
await Promise.all(Array.from({ length: 300 }, () => busy.lock('wanted').then(lock => (assert.ok(openFiles() < 250), lock.close()))));
assert.equal(held.isLost, false);
await busy.close();

// A registered or elected key ends with its holder, and replaces no permanent key.
const writes = [db.put.bind(db), (key, value) => db.update(key, () => value), (key, value) => db.txn(new Txn().put(key, value))];
await db.put('lasting', 'mine');
for (const hold of ['register', 'elect']) {
  for (const write of writes) {
    const holder = await db[hold]('updated', 'ready');
    await write('updated', 'draining');
    assert.equal(await db.get('updated'), 'draining');
    await holder.close();
    assert.equal(await db.get('updated'), undefined);
  }
  await assert.rejects(db[hold]('lasting', 'temporary'), Conflict);
}
assert.equal(await db.get('lasting'), 'mine');

// A former leader cannot write its successor's key.
const former = connect(), stolen = await former.elect('deposed-ts', 1, { ttlMs: 600_000 });
stolen.token -= 1; // the token of an earlier term
const lateWrites = [key => former.txn(new Txn().put(key, 3)), key => former.update(key, () => 3), key => former.increment(key), key => former.delete(key)];
for (const write of lateWrites) await assert.rejects(write('deposed-ts'), LockLost);
assert.equal(await db.get('deposed-ts'), 1);
await former.close();

// Locks and registrations share a lease, and end with it or by themselves.
const lease = await db.lease({ ttlMs: 3_000 }), shared = [], filesWithoutLocks = openFiles();
while (shared.length < 32) shared.push(await db.lock(`sharing/${shared.length}`, { lease }));
const keyHolders = [await db.register('sharing/key', 1, { lease }), await db.elect('sharing/leader', 1, { lease })];
assert.ok(openFiles() < filesWithoutLocks + 8);
assert.deepEqual((await db.range('sharing/')).map(item => item.lease), [lease.id, lease.id]);
await assert.rejects(db.lock('sharing/0', { lease, waitMs: 0 }), { code: 'lock_busy' });
for (const resource of [shared[0], ...keyHolders]) await resource.close();
assert.deepEqual([await db.holder('sharing/0'), await db.count('sharing/'), shared[1].isLost], [undefined, 0, false]);
await lease.close();
assert.deepEqual([shared[1].isLost, shared[1].closing.aborted, await db.holder('sharing/1')], [true, true, undefined]);

// A reader learns which keys have changed, and cannot change the mirror.
await db.txn(new Txn().put('changed/a', { list: [1] }).put('changed/b', new Uint8Array([1])).put('changed/c', 1));
const followed = await db.mirror('changed/'), changes = followed.changes();
assert.deepEqual((await changes.next()).value, new Set(['a', 'b', 'c']));
assert.throws(() => followed.get('a').list.push(2), TypeError);
assert.throws(() => followed.snapshot().delete('a'), TypeError);
followed.get('b')[0] = followed.snapshot().get('b')[0] = 2;
assert.deepEqual([followed.get('a'), followed.get('b'), followed.snapshot().get('b')], [{ list: [1] }, new Uint8Array([1]), new Uint8Array([1])]);
await db.txn(new Txn().delete('changed/c').put('changed/d', 1));
assert.deepEqual((await changes.next()).value, new Set(['c', 'd']));
const last = changes.next();
await followed.close();
assert.equal((await last).done, true);

// Aborts each operation after each of its asynchronous steps. A seed chooses which steps also close the client.
const ttlMs = 600_000, close = resource => resource.close();
const operations = [
  (own, signal) => own.get('ts/a', { signal }),
  (own, signal) => own.range('ts/', { signal }),
  (own, signal) => own.put('aborted', 1, { signal }),
  (own, signal) => own.delete('ts/b', { signal }),
  (own, signal) => own.deletePrefix('ts/b', { signal }),
  (own, signal) => own.update('aborted', () => 1, { signal }),
  (own, signal) => own.txn(new Txn().put('aborted', 1), { signal }),
  (own, signal) => own.watch('ts/', { after: items.revision, signal }).then(firstOf),
  (own, signal) => own.mirror('ts/', { fallback: {}, signal }).then(close),
  (own, signal) => own.lease({ ttlMs, signal }).then(close),
  (own, signal) => own.register('held', 1, { ttlMs, signal }).then(close),
  (own, signal) => own.lock('held', { ttlMs, signal }).then(close),
  (own, signal) => own.elect('held', 1, { ttlMs, signal }).then(close),
  (own, signal) => own.lead('held', 1, lock => own.get('ts/a', { signal: lock.signal }), { ttlMs, signal }),
];
let seed = 1, onStep;
const hook = createHook({ after: () => onStep?.() }).enable(), filesBefore = openFiles();
for (const operation of operations) {
  for (let point = 0, isAborted = true; isAborted; point++) {
    const own = connect(), controller = new AbortController(), where = `${operation} at ${point}`;
    seed = (seed * 48_271) % 2_147_483_647;
    let steps = 0;
    onStep = () => steps++ === point && queueMicrotask(() => (controller.abort(), seed % 4 || own.close()));
    const error = await operation(own, controller.signal).then(() => undefined, error => error);
    [onStep, isAborted] = [undefined, controller.signal.aborted];
    assert.ok(!error || error === controller.signal.reason || error instanceof OutcomeUnknown, `${where}: ${error}`);
    assert.equal(await db.get('held'), undefined, where);
    if (where.includes('own.lock')) await db.lock('held', { waitMs: 0 }).then(close);
    await own.close();
  }
}
hook.disable();
while (openFiles() > filesBefore + 2) await setTimeout(20);

await db.register('worker', 'here', { ttlMs: 2_000 });
await db.delete('worker');
while ((await db.get('worker')) !== 'here') await setTimeout(20);
const mirror = await db.mirror('worker');
await db.close();
assert.match(mirror.error.message, /closed/);

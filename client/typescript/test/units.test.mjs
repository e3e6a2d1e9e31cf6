// Tests that need no cluster.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { createRequire } from 'node:module';
import { text } from 'node:stream/consumers';
import { test } from 'node:test';
import { OutcomeUnknown, SettingsError, Txn, Unavailable, connect } from 'balsa-client';

for (const name in process.env) if (name.startsWith('BALSA_')) delete process.env[name];

/** Connects to a server that sends the given bodies in turn, or hangs up for `null`. A body with a `code` is an error. */
async function scripted(context, ...bodies) {
  const requests = [];
  const server = createServer(async (request, response) => {
    const isSession = request.url === '/v1/sessions';
    if (!isSession) requests.push({ url: request.url, session: request.headers['balsa-session'], body: await text(request) });
    const body = isSession ? { session: requests.length } : bodies.shift();
    if (!body) return response.destroy();
    response.writeHead(body.code ? 409 : 200, {
      'content-type': `application/${body.code ? 'problem+' : ''}json`,
      'balsa-revision': 1,
    });
    response.end(typeof body === 'string' ? body : JSON.stringify(body));
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const endpoint = `127.0.0.1:${server.address().port}`;
  const db = connect(endpoint);
  context.after(() => db.close().then(() => server.close()));
  return { db, requests, endpoint };
}

const FULL_BATCH = { deleted: 1_000, cursor: '2.61' };

test('a deletion retries only its current batch', async context => {
  const { db, requests } = await scripted(context, FULL_BATCH, undefined, { deleted: 5 });
  assert.equal(await db.deletePrefix('a'), 1_005);
  assert.notEqual(requests[0].session, requests[1].session);
  assert.deepEqual(requests[1], requests[2]);
  assert.match(requests[2].url, /one_batch=true&cursor=2.61/);
});

test('a rejection after a finished batch has an unknown outcome', async context => {
  const { db } = await scripted(context, { code: 'forbidden' }, FULL_BATCH, { code: 'forbidden' });
  await assert.rejects(db.deletePrefix('a'), { name: 'NotApplied' });
  await assert.rejects(db.deletePrefix('a'), { name: 'OutcomeUnknown', code: 'forbidden', message: /1000 keys/ });
});

test("a counter's TTL is sent in milliseconds", async context => {
  const { db, requests } = await scripted(context, { value: 1 });
  assert.equal(await db.increment('a', 1, { ttlMs: 1_500 }), 1);
  assert.match(requests.at(-1).url, /by=1&ttl=1500ms/);
});

test('a lost response is retried as the same write', async context => {
  const { db, requests } = await scripted(context, null, { revision: 5 });
  assert.equal(await db.put('a', 1), 5);
  assert.deepEqual(requests[0], requests[1]);
});

test('a rejection after a lost response settles nothing', async context => {
  const { db } = await scripted(context, null, { code: 'session_expired' });
  await assert.rejects(db.put('a', 1), OutcomeUnknown);
});

test('update keeps a lease whose ID is above 2^53', async context => {
  const item = '{"key":"a","value":"x","content_type":"","revision":1,"lease":7587869725412345679,"ttl_ms":5}';
  const { db, requests } = await scripted(context, item, { succeeded: true, results: [] });
  await db.update('a', () => 'y');
  assert.match(requests[1].body, /"lease":7587869725412345679}/);
});

test('every call rejects an unknown option', async context => {
  const { db, requests } = await scripted(context);
  const calls = [
    options => db.get('a', options),
    options => db.range('a', options),
    options => db.lock('a', options),
    options => db.put('a', 1, options),
    options => db.delete('a', options),
    options => db.deletePrefix('a', options),
    options => db.update('a', () => 1, options),
    options => db.register('a', 1, options),
    options => db.elect('a', 1, options),
    options => db.txn(new Txn().put('a', 1), options),
    async options => new Txn().put('a', 1, options),
    async options => new Txn().delete('a', options),
  ];
  for (const name of ['at', 'if_revision', 'retries'])
    for (const call of calls) await assert.rejects(call({ [name]: 1 }), TypeError, `${name} in ${call}`);
  await assert.rejects(
    db.update('a', () => 1, { ttlMs: 1 }),
    TypeError,
  );
  assert.throws(() => connect({ url: 'a', retries: 3 }), /no option "url", "retries"/);
  assert.doesNotThrow(() => new Txn().put('a', 1, { unset: undefined }));
  for (const fence of [0, 7, Promise.resolve()]) await assert.rejects(db.put('a', 1, { fence }), TypeError);
  assert.deepEqual(requests, []);
});

test('a variable that was meant to choose the cluster is not ignored', context => {
  const saved = process.env;
  context.after(() => (process.env = saved));
  for (const variables of [{ BALSA_ENDPOINT: 'a:1' }, { BALSA_ENDPOINTS: '' }, { BALSA_CONTEXT: ' ' }]) {
    process.env = variables;
    assert.throws(() => connect(), SettingsError);
    assert.doesNotThrow(() => connect('127.0.0.1:1'));
  }
});

test('import and require give the same classes', () => {
  assert.equal(createRequire(import.meta.url)('balsa-client').Unavailable, Unavailable);
});

test('a large snapshot is a plain Map', async context => {
  const items = Array.from({ length: 5_000 }, (_, value) => ({ key: `a/${value}`, value }));
  const { db } = await scripted(context, { items, revision: 3 });
  const mirror = await db.mirror('a/');

  assert.ok(mirror.snapshot() instanceof Map);
  assert.equal(structuredClone(mirror.snapshot()).get('4999'), 4_999);
  assert.equal(mirror.snapshot(), mirror.snapshot(), 'one revision is copied only once');
});

test('a subset of a range keeps the revision, and equals a plain array', async context => {
  const { db } = await scripted(context, { items: [0, 1, 2].map(value => ({ key: `a/${value}`, value })), revision: 3 });
  const items = await db.range('a/');
  const subset = items.filter(item => item.value > 0).slice(1);

  assert.equal(subset.revision, 3);
  assert.deepEqual(subset, [items[2]]);
  assert.deepEqual(structuredClone(subset), [items[2]]);
});

test('range honours an inherited prefix', async context => {
  const { db, requests } = await scripted(context, { revision: 3 });
  await db.range(Object.create({ prefix: 'jobs' }));
  assert.match(requests[0].url, /prefix=jobs/);
});

test('false stands for no fence and no lease', async context => {
  const { db, requests } = await scripted(context, ...Array(5).fill({ key: 'a', revision: 1, succeeded: true, results: [] }));
  await db.put('a', 1, { fence: false, lease: false });
  await db.delete('a', { fence: false });
  await db.update('a', () => 1, { fence: false });
  await db.txn(new Txn().put('a', 1), { fence: false });
  assert.doesNotMatch(JSON.stringify(requests), /lock|lease/);
});

/** Runs an update that meets some conflicts, and whose `change` takes a minute by the library's clock. */
async function slowUpdate(context, conflicts, options) {
  const item = { key: 'a', value: 1, revision: 1 };
  const lostAttempts = Array(conflicts).fill([item, { code: 'precondition_failed' }]);
  const { endpoint } = await scripted(context, ...lostAttempts.flat(), item, { revision: 2 });
  const db = connect(endpoint, options);

  let now = 0;
  context.mock.method(performance, 'now', () => now);
  const change = value => {
    now += 60_000;
    return value + 1;
  };
  return db.update('a', change).finally(() => db.close());
}

test('update has no deadline by default', async context => {
  assert.equal(await slowUpdate(context, 25), 2);
});

test('a slow update survives a few conflicts after its timeout', async context => {
  assert.equal(await slowUpdate(context, 3, { timeoutMs: 20_000 }), 2);
});

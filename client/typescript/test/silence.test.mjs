// Tests with nodes that are slow, silent or cut off.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { test } from 'node:test';
import { setTimeout } from 'node:timers/promises';
import { connect } from 'balsa-client';

// The scripted nodes belong to no cluster that the environment may name.
for (const name of Object.keys(process.env)) if (name.startsWith('BALSA_')) delete process.env[name];

const ITEM = JSON.stringify({ key: 'a', value: 1, revision: 1, create_revision: 1, version: 1, session: 1 });

/** Starts a node that delays its reads, and whose probes get a response with a leader, one without, or none. */
async function startNode(t) {
  const node = { delayMs: 0, probe: 'leader', reads: 0, probes: 0 };
  const server = createServer(async (request, response) => {
    const isProbe = request.url === '/livez';
    node[isProbe ? 'probes' : 'reads']++;
    if (isProbe ? node.probe === 'none' : node.delayMs === Infinity) return;

    if (!isProbe) await setTimeout(node.delayMs);
    const leader = (!isProbe || node.probe === 'leader') && { 'balsa-leader': 'node' };
    response
      .writeHead(200, { 'content-type': 'application/json', 'balsa-revision': 1, 'balsa-cluster': 'c', ...leader })
      .end(ITEM);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close().closeAllConnections());
  return Object.assign(node, { endpoint: `127.0.0.1:${server.address().port}` });
}

/** Returns a client, the node that it uses, and the other node. */
async function connectToTwo(t) {
  const nodes = [await startNode(t), await startNode(t)];
  const db = connect({ endpoints: nodes.map(node => node.endpoint), timeoutMs: 90_000 });
  t.after(() => db.close());
  await db.get('a');
  return [db, ...nodes.sort((a, b) => b.reads - a.reads)];
}

test('a node that hangs or has no leader is left before the attempt times out', async t => {
  for (const probe of ['none', 'leaderless']) {
    const [db, used, other] = await connectToTwo(t);
    Object.assign(used, { delayMs: Infinity, probe });
    const signal = AbortSignal.timeout(9_000); // an attempt has 10 s
    assert.deepEqual([await db.get('a', { signal }), await db.get('a'), used.reads, other.reads], [1, 1, 2, 2]);
  }
});

test('a slow node gets few probes, and each call is sent once', async t => {
  const [db, used, other] = await connectToTwo(t);
  used.delayMs = 2_000;
  await Promise.all(Array.from({ length: 20 }, () => db.get('a')));
  assert.deepEqual([used.reads, other.reads], [21, 0]);
  assert.ok(used.probes <= 10, `${used.probes} probes`);
});

test('a call stays if no other node has a leader', async t => {
  const [db, used, other] = await connectToTwo(t);
  Object.assign(used, { delayMs: 1_500, probe: 'none' });
  other.probe = 'leaderless';
  assert.deepEqual([await db.get('a'), other.reads], [1, 0]);
});

test('a large request stays while its upload may delay the probes', async t => {
  const [db, used, other] = await connectToTwo(t);
  await db.put('a', 1);
  Object.assign(used, { delayMs: 2_000, probe: 'none' });
  await db.put('a', new Uint8Array(100_000));
  assert.equal(other.reads, 0);
});

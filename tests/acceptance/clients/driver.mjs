/** Makes the calls of the conformance suite with the TypeScript client. */
import { createInterface } from 'node:readline';
import { BalsaError, NotApplied, Txn, connect } from 'balsa-client';

const db = connect({ timeoutMs: 20_000 }), quick = connect({ timeoutMs: 2_000 });
const locks = new Map(), states = [], changes = [];
let config, watchError = null;

const calls = {
  put: ({ key, value, if_revision, fence, impatient }) => (impatient ? quick : db).put(key, value, { ifRevision: if_revision, fence: locks.get(fence) }),
  get: ({ key, impatient }) => (impatient ? quick : db).get(key),
  delete: ({ key }) => db.delete(key),
  range: async ({ key }) => (await db.range(key)).map(item => [item.key, item.value]),
  swap: async ({ key, revision, value }) => (await db.txn(new Txn().ifRevision(key, revision).put(key, value))).succeeded,
  count: ({ key, workers, total }) => Promise.all(Array.from({ length: workers }, async () => {
    for (let turn = 0; turn < total / workers; turn++) await db.update(key, n => (n ?? 0) + 1);
  })),
  increment: ({ key, workers, total }) => Promise.all(Array.from({ length: workers }, async () => {
    const results = [];
    while (results.length < total / workers) results.push(await db.increment(key));
    return results;
  })),
  increment_with_ttl: ({ key, ttl }) => db.increment(key, 1, { ttlMs: ttl * 1000 }),
  async mirror({ key }) {
    config = await db.mirror(key);
    void (async () => {
      for await (const snapshot of config) states.push(snapshot);
    })();
  },
  mirrored: () => ({
    values: Object.fromEntries(config),
    error: config.error?.message ?? null,
    staleness: config.stalenessMs / 1_000,
    states: states.map(snapshot => [snapshot.revision, Object.fromEntries(snapshot)]),
  }),
  async watch({ key }) {
    const watch = await db.watch(key);
    (async () => {
      for await (const change of watch) changes.push([change.revision, change.key, change.item?.value ?? null]);
    })().catch(error => { watchError = error.code; });
  },
  watched: () => ({ changes, error: watchError }),
  async lock({ key, ttl, wait, value }) {
    const options = { ttlMs: ttl * 1_000, waitMs: wait && wait * 1_000 };
    locks.set(key, await (value === undefined ? db.lock(key, options) : db.elect(key, value, options)));
    return locks.get(key).token;
  },
  lost: ({ key }) => locks.get(key).lost().then(() => Date.now() / 1_000),
  unlock: ({ key }) => locks.get(key).close(),
  lead({ key, ttl }) {
    void db.lead(key, 1, fence => db.update(`${key}-terms`, n => (n ?? 0) + 1, { fence }).then(() => fence.lost()), { ttlMs: ttl * 1_000 });
  },
  register: async ({ key, value, ttl }) => void (await db.register(key, value, { ttlMs: ttl * 1_000 })),
};

const outcomeOf = error => (error instanceof NotApplied ? 'not_applied' : error instanceof BalsaError ? 'unknown' : 'crashed');

for await (const line of createInterface({ input: process.stdin })) {
  const { id, op, ...request } = JSON.parse(line);
  Promise.resolve(request).then(calls[op])
    .then(result => ({ result }), error => ({ error: [outcomeOf(error), error.code ?? null, String(error)] }))
    .then(reply => console.log(JSON.stringify({ id, ...reply })));
}
await Promise.all([db.close(), quick.close()]);

/** The TypeScript worker of `bench.py`. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { connect } from 'balsa-client';
import { Etcd3 } from 'etcd3';

const TASKS = 64;
/** The bytes that one task transfers in one measurement, unless that takes more than `CALLS_MAX` calls. */
const TASK_BYTES = 512 << 10, CALLS_MAX = 100;

async function cpuUs(call, times) {
  const repeat = async (_, task) => {
    for (let turn = 0; turn < times; turn++) await call(`bench/${task}`);
  };
  const started = process.cpuUsage();
  await Promise.all(Array.from({ length: TASKS }, repeat));
  const { user, system } = process.cpuUsage(started);
  return (user + system) / TASKS / times;
}

async function cost(store, endpoint, size) {
  const value = randomBytes(Number(size));
  const db = store === 'balsa' ? connect(endpoint) : new Etcd3({ hosts: endpoint });
  const [get, put] = store === 'balsa'
    ? [key => db.get(key), key => db.put(key, value)]
    : [key => db.get(key).buffer(), key => db.put(key).value(value).exec()];

  // The first rounds let the compiler optimize.
  const times = Math.min(TASK_BYTES / value.length, CALLS_MAX);
  for (const call of [put, get]) await cpuUs(call, times);
  assert.ok(value.equals(await get('bench/0')));
  console.log(`${await cpuUs(get, times)} ${await cpuUs(put, times)}`);
  await db.close();
}

async function failover(endpoints) {
  const db = connect(endpoints);
  await db.put('a', 1);
  console.log();
  await once(process.stdin, 'data');
  await db.put('a', 2);
  console.log();
  await db.close();
}

const [mode, ...parameters] = process.argv.slice(2);
await { cost, failover }[mode](...parameters);

/** The application of `host_app.py`, in Node's `cluster`. */
import cluster from 'node:cluster';
import { createServer } from 'node:http';
import { connect } from 'balsa-client';

const prefix = process.env.PREFIX, db = connect({ timeoutMs: 30_000 });
const flags = await db.mirror(`${prefix}flags/`);
await db.put(`${prefix}loaded`, true);

async function job(number) {
  await db.update(`${prefix}counter`, n => (n ?? 0) + 1);
  const fence = await db.lock(`${prefix}lock`, { ttlMs: 20_000 });
  await db.put(`${prefix}locked`, ((await db.get(`${prefix}locked`)) ?? 0) + 1, { fence });
  await fence.close();
  const revision = await db.put(`${prefix}flags/last`, number);
  for await (const seen of flags) if (seen.revision >= revision) break;
  await db.put(`${prefix}done/${number}`, flags.get('release'));
}

if (cluster.isPrimary) for (let worker = 0; worker < 3; worker++) cluster.fork();
else createServer((request, response) => job(request.url.slice(1)).then(() => response.end())).listen(process.argv[2], '127.0.0.1');

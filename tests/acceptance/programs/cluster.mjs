// A Node cluster whose primary stops its workers gracefully. The workers have no handler for SIGTERM.
import cluster from 'node:cluster';
import { writeFileSync } from 'node:fs';
import { createServer } from 'node:http';

if (cluster.isPrimary) {
  cluster.fork();
  process.once('SIGTERM', () => cluster.disconnect());
  for (const signal of ['SIGHUP', 'SIGUSR2']) process.on(signal, () => console.log(`got ${signal}`));
} else {
  createServer((request, response) => {
    const isSlow = request.url === '/slow';
    if (isSlow) writeFileSync('begun', '');
    setTimeout(() => response.end(), isSlow ? 3000 : 0);
  }).listen(Number(process.env.PORT), '127.0.0.1');
}

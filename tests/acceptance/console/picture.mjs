// Takes the screenshots for the documentation. `tests/run console --screenshots` runs this. Needs pngquant.
import { execFileSync } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { chromium } from 'playwright-core';
import { Cluster, until } from './cluster.mjs';

const KEYS = {
  'shop/color': 'blue', 'shop/limit': 40,
  'shop/flags/dark-mode': true, 'shop/flags/express-checkout': false, 'shop/flags/gift-cards': true,
  'shop/rates/eur': 1, 'shop/rates/usd': 1.08,
  'services/shop/1': '10.0.4.11:8080', 'services/shop/2': '10.0.4.12:8080',
};

const folder = process.argv[2];
const cluster = await Cluster.start();
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  args: ['--no-sandbox', '--disable-background-networking', '--disable-component-update'],
});
try {
  for (const [key, value] of Object.entries(KEYS)) await cluster.put(key, value);
  for (const rate of [16, 19, 20]) await cluster.put('shop/tax', { included: true, rate, reduced: 7 });

  // The page and the load use a follower, so that both outlive the leader.
  const leader = (await cluster.call('GET', 'v1/cluster')).members.find(member => member.leader).slot;
  const follower = leader === 0 ? 1 : 0;
  const page = await browser.newPage({ viewport: { width: 1200, height: 860 }, deviceScaleFactor: 1 });

  await page.goto(`${cluster.url(follower)}#/keys/shop/tax?tab=history`);
  await page.waitForSelector('[aria-selected=true] .name');
  await page.waitForSelector('.diff');
  await page.screenshot({ path: join(folder, 'console-keys.png'), clip: { x: 0, y: 0, width: 1200, height: 480 } });

  const stopLoad = startLoad(follower);
  await page.goto(`${cluster.url(follower)}#/cluster`);
  await until('a minute of load', async () => await countSamples(follower) > 65, 120_000);
  await page.screenshot({ path: join(folder, 'console.png') });

  // A few more samples let the charts show that writes continue.
  cluster.signal(leader, 'SIGKILL');
  const samplesAtKill = await countSamples(follower);
  await page.waitForSelector('.raft .tag.bad');
  await until('samples after the failover', async () => await countSamples(follower) > samplesAtKill + 8);
  await page.setViewportSize({ width: 1200, height: await page.evaluate(() => document.documentElement.scrollHeight) });
  await page.screenshot({ path: join(folder, 'failover.png') });
  await stopLoad();
} finally {
  await browser.close();
  await cluster.stop();
}

// With a palette of 256 colours, the files are less than half as large.
execFileSync('pngquant', ['--force', '--nofs', '--ext', '.png', 'console.png', 'console-keys.png', 'failover.png'], { cwd: folder });

/** Returns how many one-second samples a node has for its charts. */
async function countSamples(node) {
  return (await (await fetch(cluster.url(node, 'v1/samples'))).json()).at_ms.length;
}

/** Sends a light load of writes and reads to a node. Returns a function that stops it, and fails if a request has failed. */
function startLoad(node) {
  let isStopped = false;
  const send = async (path, request) => {
    const response = await fetch(cluster.url(node, path), request);
    const body = await response.text();
    if (!response.ok) throw new Error(body);
  };
  const running = (async () => {
    while (!isStopped) {
      // The idempotency key lets the follower repeat a write that it had forwarded to the killed leader.
      await send('v1/increment/visits', { method: 'POST', headers: { 'Idempotency-Key': randomUUID() } });
      await Promise.all([send('v1/kv/shop/color'), send('v1/kv/shop/limit'), sleep(40)]);
    }
  })();
  running.catch(() => undefined); // reported by the returned function, so that the cluster is still stopped
  return () => { isStopped = true; return running; };
}

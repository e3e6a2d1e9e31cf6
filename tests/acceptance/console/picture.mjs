// Takes the screenshots for the documentation. `tests/run console --screenshots` runs this.
import { join } from 'node:path';
import { chromium } from 'playwright-core';
import { Cluster, until } from './cluster.mjs';

const folder = process.argv[2];
const cluster = await Cluster.start();
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ['--no-sandbox'] });
try {
  for (const [key, value] of Object.entries({
    'shop/config': { currency: 'EUR', limits: { 'cart items': 40, 'order total': 2500 }, maintenance: false },
    'shop/flags/dark-mode': true, 'shop/flags/express-checkout': false, 'shop/flags/gift-cards': true,
    'shop/rates/eur': 1, 'shop/rates/usd': 1.08, 'services/api/a': '10.0.4.11:8080', 'services/api/b': '10.0.4.12:8080',
    'services/search/a': '10.0.4.21:9200', 'teams/payments/channel': '#payments', 'version': '4.2.0',
  })) await cluster.put(key, value);
  for (const limit of [45, 50]) {
    await cluster.put('shop/config', { currency: 'EUR', limits: { 'cart items': limit, 'order total': 2500 }, maintenance: false });
  }
  let ended = false;
  const load = (async () => {
    for (let at = 0; !ended; at++) {
      await cluster.put(`services/api/${'ab'[at % 2]}`, `10.0.4.${11 + at % 2}:8080`, at % 3);
      await fetch(cluster.url(at % 3, 'v1/kv/shop/config'));
      await new Promise(resolve => setTimeout(resolve, 4 + 8 * Math.abs(Math.sin(at / 400))));
    }
  })();
  const context = await browser.newContext({ viewport: { width: 1200, height: 860 }, deviceScaleFactor: 1 });
  const page = await context.newPage();
  await page.goto(cluster.url(0));
  await until('40 samples', async () => (await (await fetch(cluster.url(0, 'v1/samples'))).json()).at_ms.length > 40, 60_000);
  await page.screenshot({ path: join(folder, 'console.png') });
  ended = true;
  await load;
  await page.goto(`${cluster.url(0)}#/keys/shop/config?tab=history`);
  await page.waitForSelector('[aria-selected=true] .name');
  await page.waitForLoadState('networkidle', { timeout: 2_000 }).catch(() => undefined); // the watch never ends
  await page.screenshot({ path: join(folder, 'console-keys.png'), clip: { x: 0, y: 0, width: 1200, height: 480 } });
} finally {
  await browser.close();
  await cluster.stop();
}

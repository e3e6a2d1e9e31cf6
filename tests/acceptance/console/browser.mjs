// The browser of a test file, and the steps and clusters that several files use.
import assert from 'node:assert/strict';
import { generateKeyPairSync, sign } from 'node:crypto';
import { after } from 'node:test';
import { chromium } from 'playwright-core';
import { Cluster, until } from './cluster.mjs';

export const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ['--no-sandbox'] });
after(async () => {
  await browser.close();
  await Promise.all(Cluster.all.map(cluster => cluster.stop()));
});

export const figure = text => console.log(`figure: ${text}`);

/** Opens a page that fails the test on any browser dialog, script error or violation of the Content Security Policy. */
export async function open(url, options = {}) {
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 }, ...options });
  const page = await context.newPage();
  page.wrong = [];
  page.on('dialog', dialog => { page.wrong.push(`dialog: ${dialog.message()}`); dialog.dismiss(); });
  page.on('pageerror', error => page.wrong.push(error.message));
  page.on('console', message => message.type() === 'error' && !/Failed to load resource/.test(message.text()) && page.wrong.push(message.text()));
  await page.goto(url);
  return page;
}
export const title = page => page.textContent('main h1');
export async function close(page) {
  assert.deepEqual(page.wrong, []);
  await page.context().close();
}
export async function signIn(page, token) {
  await page.fill('dialog input[type=password]', token);
  await page.keyboard.press('Enter');
}
/** Opens the editor for a key that does not exist yet. */
export async function newKey(page, name) {
  await page.click('button:text-is("New key")');
  await page.fill('dialog input', name);
  await page.keyboard.press('Enter');
  await page.waitForSelector(`article:has(h1:text-is("${name}")) :text("There is no such key yet.")`);
}
/** Waits until the elements that match a selector have exactly these texts. */
export async function shows(page, selector, expected) {
  const check = async () => assert.deepEqual(await page.locator(selector).allTextContents(), expected);
  await until(selector, () => check().then(() => true)).catch(check);
}

/** Clicks a button of the open dialog. */
export const confirm = (page, label) => page.click(`dialog button:text-is("${label}")`);
/** Opens the editor of a key. */
export async function edit(page, key) {
  await page.evaluate(key => { location.hash = `#/keys/${encodeURIComponent(key)}`; }, key);
  await page.waitForSelector(`article:has(h1:text-is(${JSON.stringify(key)})) textarea`);
}

/** Starts a cluster on which the token's owner, mia, has several prefixes, a read-only one, a write-only one and a single key. */
export async function teamCluster() {
  const team = await Cluster.secured(), all = ['read', 'write', 'lock'];
  const allow = [
    { prefix: 'shop/', can: all },
    { prefix: 'shop/flags/', can: ['read'] }, // overlaps the first rule
    { prefix: 'cart-', can: all },
    { prefix: 'shared/', can: ['read'] },
    { prefix: 'audit/', can: ['write'] },
    { prefix: 'ops/banner{end}', can: all },
  ];
  await team.call('PUT', 'v1/roles/shop', { allow, members: ['mia'] });
  const { token } = await team.call('POST', 'v1/tokens', { name: 'mia' });
  for (const key of ['shop/flags/item', 'cart-eu/item', 'shared/item', 'ops/banner', 'ops/banner-foreign', 'foreign/item']) {
    await team.call('PUT', `v1/kv/${key}`, { value: 'first' });
  }
  return { team, token };
}

/** Opens a view with a token. From then on, a request that the node denies fails the test. */
export async function openAs(token, url) {
  const page = await open(url);
  await signIn(page, token);
  await page.waitForSelector('text=Signed in as');
  page.on('response', response => response.status() === 403 && page.wrong.push(`denied: ${response.url()}`));
  return page;
}

/** Starts a cluster that trusts an identity provider. `issue` returns a token for ann, whose two groups have one prefix each. */
export async function ssoCluster() {
  const { publicKey, privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 }), url = 'https://sso.example.com';
  const keys = JSON.stringify({ keys: [{ ...publicKey.export({ format: 'jwk' }), kid: 'one', alg: 'RS256', use: 'sig' }] });
  const sso = await Cluster.secured(['--issuers', JSON.stringify({ sso: { url, audience: 'balsa', groups_claim: 'groups', keys } })]);
  const groups = ['cart', 'shop'];
  for (const group of groups) await sso.call('PUT', `v1/roles/${group}`, { allow: [{ prefix: `${group}/`, can: ['read', 'write'] }], members: [`group:sso:${group}`] });

  const issue = (changes = {}) => {
    const claims = { iss: url, aud: 'balsa', sub: 'ann', groups, exp: Math.floor(Date.now() / 1000) + 600, ...changes };
    const signed = [{ alg: 'RS256', kid: 'one' }, claims].map(part => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.');
    return `${signed}.${sign('sha256', Buffer.from(signed), privateKey).toString('base64url')}`;
  };
  return { sso, issue };
}

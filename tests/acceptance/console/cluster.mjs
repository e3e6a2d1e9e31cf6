// A cluster from `balsa-node dev`, and browsers that look at it.
import { execFile, execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, rmSync, mkdtempSync, writeFileSync } from 'node:fs';
import http from 'node:http';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';

const { BALSA_NODE, BALSA_CLI } = process.env;

/** Waits until `look` gives something, and returns that. */
export async function until(what, look, ms = 20_000) {
  for (const end = Date.now() + ms; ;) {
    const found = await Promise.resolve().then(look).catch(() => undefined);
    if (found) return found;
    if (Date.now() > end) throw new Error(`this did not happen: ${what}`);
    await new Promise(resolve => setTimeout(resolve, 50));
  }
}

export async function freePorts(number) {
  for (let port = 21_000 + Math.floor(Math.random() * 20_000); ; port += 7) {
    const servers = await Promise.all(Array.from({ length: 2 * number }, (_, index) => new Promise(resolve => {
      const server = createServer().once('error', () => resolve(null)).listen(port + (index % number) + (index < number ? 0 : 300), '127.0.0.1', () => resolve(server));
    })));
    for (const server of servers) server?.close();
    if (servers.every(Boolean)) return port;
  }
}

export class Cluster {
  /** All that were started. @type {Cluster[]} */
  static all = [];
  static async start(nodes = 3, more = []) {
    const cluster = new Cluster();
    Cluster.all.push(cluster);
    cluster.folder = mkdtempSync(join(tmpdir(), 'balsa-console-'));
    cluster.port = await freePorts(nodes);
    await cluster.run(nodes, more);
    return cluster;
  }
  /** Restarts a single node that was started with settings, with these settings instead. */
  async restart(more) {
    await this.halt('SIGINT');
    await this.run(1, more);
  }
  /** Ends the process, and keeps its data. */
  async halt(signal) {
    const ended = once(this.process, 'exit');
    this.process.kill(signal);
    await ended;
  }
  async run(nodes, more) {
    const listen = ['--listen', `127.0.0.1:${this.port}`, '--peer-listen', `127.0.0.1:${this.port + 300}`, '--founding-wait-ms', '0', '--initial-peers', `0=127.0.0.1:${this.port + 300}`];
    const args = more.length ? ['serve', '--data', join(this.folder, 'node-1'), ...listen, ...more] : ['dev', '--nodes', nodes, '--base-port', this.port, '--data', this.folder];
    this.process = spawn(BALSA_NODE, args, { stdio: 'ignore' });
    await until('a leader, or why there is none', async () => {
      const seen = await (await fetch(this.url(0, 'v1/cluster'))).json();
      return seen.leader || seen.storage_full || seen.status === 401;
    });
  }
  /** Starts one node with authentication enabled. `call` then acts as an administrator, whose token is `admin`. */
  static async secured(more = []) {
    const folder = mkdtempSync(join(tmpdir(), 'balsa-key-')), key = join(folder, 'key');
    writeFileSync(key, execFileSync(BALSA_NODE, ['new-key']), { mode: 0o600 });
    const cluster = await Cluster.start(1, ['--cluster-key', key, ...more]);
    cluster.keyFolder = folder;
    cluster.admin = String(execFileSync(BALSA_NODE, ['admin-token', '--cluster-key', key])).trim();
    await until('a leader', async () => (await cluster.call('GET', 'v1/cluster')).leader);
    return cluster;
  }
  url(node, path = 'ui/') { return `http://127.0.0.1:${this.port + node}/${path}`; }
  /** Sends a signal to a node. */
  signal(node, signal) { process.kill(Number(readFileSync(join(this.folder, `node-${node + 1}`, 'balsa.pid'), 'utf8')), signal); }
  /** Sends a request that must succeed to the first node, and returns the parsed response. */
  async call(method, path, body, headers = {}) {
    const credentials = this.admin && { Authorization: `Bearer ${this.admin}` };
    const request = { method, headers: { 'Content-Type': 'application/json', ...credentials, ...headers }, body: JSON.stringify(body) };
    const response = await fetch(this.url(0, path), request);
    if (!response.ok) throw new Error(await response.text());
    return response.json();
  }
  async put(key, value, node = 0) {
    const path = key.split('/').map(encodeURIComponent).join('/');
    const answer = await fetch(this.url(node, `v1/kv/${path}`), { method: 'PUT', headers: { 'Content-Type': 'application/json' }, body: `{"value":${JSON.stringify(value)}}` });
    if (!answer.ok) throw new Error(await answer.text());
  }
  /** Returns a key's bytes as text, or undefined if it does not exist. */
  async raw(key) {
    const response = await fetch(this.url(0, `v1/kv/${encodeURIComponent(key)}?raw`));
    return response.ok ? Buffer.from(await response.arrayBuffer()).toString() : undefined;
  }
  /** Stores exactly this text with a content type. */
  async putRaw(key, body, type, query = '') {
    const response = await fetch(this.url(0, `v1/kv/${encodeURIComponent(key)}?raw${query}`), { method: 'PUT', headers: { 'Content-Type': type }, body });
    if (!response.ok) throw new Error(await response.text());
  }
  /** Joins the queue of a held lock, and returns once the request waits in it. */
  async queueFor(name, owner, headers = {}) {
    const waiting = async () => (await this.call('GET', `v1/locks/${name}`)).waiting;
    const before = await waiting();
    this.call('POST', `v1/locks/${name}`, { ttl: '1h', wait: '10m' }, { 'Balsa-Owner': owner, ...headers }).catch(() => undefined); // ends with the cluster
    await until('a waiter', async () => await waiting() > before);
  }
  /** Puts many keys, 128 at a time. */
  async fill(prefix, number) {
    for (let at = 0; at < number;) {
      const some = Array.from({ length: 16 }, () => {
        const then = [];
        for (; then.length < 128 && at < number; at++) then.push({ put: { key: `${prefix}${String(at).padStart(7, '0')}`, value: at } });
        return then.length && fetch(this.url(0, 'v1/txn'), { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ then }) });
      });
      for (const answer of await Promise.all(some)) if (answer && !answer.ok) throw new Error(await answer.text());
    }
  }
  /** Runs the command line tool as an administrator, and returns its output. */
  async cli(...words) {
    const env = { ...process.env, BALSA_ENDPOINTS: this.url(0, ''), ...(this.admin && { BALSA_TOKEN: this.admin }) };
    return (await promisify(execFile)(BALSA_CLI, words, { env })).stdout;
  }
  /** What the command line tool says first about the cluster. */
  async status(node = 0) {
    const run = promisify(execFile)(BALSA_CLI, ['-o', 'json', 'status'], { env: { ...process.env, BALSA_ENDPOINTS: `http://127.0.0.1:${this.port + node}` } });
    return JSON.parse((await run.catch(failed => failed)).stdout).verdict.title;
  }
  async stop() {
    for (let node = 0; node < 3; node++) try { this.signal(node, 'SIGCONT'); } catch { /* it has ended */ }
    const ended = once(this.process, 'exit');
    if (this.process.exitCode === null && this.process.signalCode === null) { this.process.kill('SIGINT'); await ended; }
    for (const folder of [this.folder, this.keyFolder]) if (folder) rmSync(folder, { recursive: true, force: true });
  }
}

/** Passes requests below a path on to a node, as an ingress does, and sets the headers in `added`. */
export async function proxy(prefix, target, added = {}) {
  const server = http.createServer((request, response) => {
    if (!request.url.startsWith(prefix)) return response.writeHead(404).end();
    const asked = http.request(new URL(request.url.slice(prefix.length - 1), target), { method: request.method, headers: { ...request.headers, host: new URL(target).host, ...added } }, answer => {
      response.writeHead(answer.statusCode, answer.headers);
      answer.pipe(response);
    });
    asked.on('error', () => response.destroy());
    response.on('close', () => asked.destroy());
    request.pipe(asked);
  });
  server.listen(0, '127.0.0.1');
  await once(server, 'listening');
  return server;
}

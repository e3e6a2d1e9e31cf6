/** The file from which a mirror starts while the cluster is down. Problems with the file system never stop the mirror. */

import { randomUUID } from 'node:crypto';
import { existsSync } from 'node:fs';
import { copyFile, link, mkdir, open, readFile, realpath, rename, rm, stat } from 'node:fs/promises';
import { dirname, resolve } from 'node:path';
import { setImmediate } from 'node:timers/promises';
import { types } from 'node:util';
import { ClusterChanged, Unavailable, messageOf } from './errors.js';
import { type Identity, Lineage } from './lineage.js';

/** The number of values that are encoded in one turn of the event loop. */
const ENCODE_BATCH = 200;

/** The values of a mirror at one revision. */
export interface Saved<T = unknown> {
  values: Map<string, T>;
  revision: number;
}

interface State {
  cluster: string | null;
  earlier_clusters?: string[];
  revision: number;
  values: Record<string, unknown>;
  bytes: Record<string, string>;
}

/** Two lines of JSON: a header that names the format and the prefix, and the state. */
export class CacheFile {
  /** The clusters whose keys the file has had. */
  lineage = new Lineage();
  /** The cluster whose keys are in the file. */
  #savedCluster: string | null = null;
  readonly #path: string;
  readonly #header: string;
  #isFailing = false;

  constructor(path: string, prefix: string) {
    this.#path = resolve(path);
    this.#header = `${JSON.stringify(['balsa-mirror', 1, prefix])}\n`;
  }

  async read<T>(expectedCluster: string | undefined): Promise<Saved<T> | undefined> {
    if (!existsSync(this.#path)) return undefined;
    try {
      const { cluster, earlier_clusters = [], revision, values, bytes } = JSON.parse(await this.#readState()) as State;
      [this.#savedCluster, this.lineage] = [cluster, new Lineage(cluster ? [...earlier_clusters, cluster] : [])];
      if ((expectedCluster ?? cluster) !== cluster) throw new Error(`it is from cluster ${cluster}`);
      const all = new Map(Object.entries(values));
      for (const [key, text] of Object.entries(bytes)) all.set(key, new Uint8Array(Buffer.from(text, 'base64')));
      return { values: all as Map<string, T>, revision };
    } catch (error) {
      process.emitWarning(`cannot use the cache file ${this.#path}: ${messageOf(error)}`, 'BalsaWarning');
      return undefined;
    }
  }

  /** Throws unless the file may get the keys of this cluster. */
  async follow(cluster: string, identify: () => Promise<Identity | undefined>): Promise<void> {
    if ((this.lineage.current ?? cluster) !== cluster) {
      const identity = await identify();
      if (identity?.cluster !== cluster) throw new Unavailable(`cluster ${cluster} has no leader`);
      if (!this.lineage.admits(identity)) {
        throw new ClusterChanged(
          `the cache is from cluster ${this.lineage.current}, which the running cluster ${cluster} does not continue; ` +
            `restore a backup, or to use the new cluster, move ${this.#path} away and restart this program`,
          'wrong_cluster',
        );
      }
    }
    this.lineage.follow(cluster);
  }

  /** Replaces the file atomically, and returns whether that has worked. Only its owner can read it. */
  async write(saved: Saved, cluster: string | null): Promise<boolean> {
    const path = await realpath(this.#path).catch(() => this.#path);
    const temporary = `${path}.${randomUUID()}`;
    const earlier = this.lineage.clusters.filter(own => own !== cluster);
    try {
      const text = this.#header + (await encodeState(saved, { cluster, earlier_clusters: earlier }));
      if (existsSync(path)) {
        await this.#readState();
        if ((this.#savedCluster ?? cluster) !== cluster) await keepCopy(path, `${path}.${this.#savedCluster}`);
      }
      await mkdir(dirname(path), { recursive: true });
      const file = await open(temporary, 'wx', 0o600);
      try {
        await file.writeFile(text);
        await file.sync();
      } finally {
        await file.close();
      }
      await rename(temporary, path);
      [this.#savedCluster, this.#isFailing] = [cluster, false];
    } catch (error) {
      if (!this.#isFailing) process.emitWarning(`cannot write the cache file ${path}: ${messageOf(error)}`, 'BalsaWarning');
      await rm(temporary).catch(() => {}); // it may not have been created
      this.#isFailing = true;
    }
    return !this.#isFailing;
  }

  async #readState(): Promise<string> {
    if (!(await stat(this.#path)).isFile()) throw new Error('it is not a regular file');
    const text = await readFile(this.#path, 'utf8');
    if (!/[^\0]/.test(text)) return ''; // a crash can leave zeros
    if (this.#header.startsWith(text.slice(0, this.#header.length))) return text.slice(this.#header.length);
    throw new Error('it is not a cache of this prefix; delete it, or choose another name');
  }
}

/** Keeps a file under another name, because a restored cluster can be older. Another process may have done that. */
async function keepCopy(path: string, copy: string): Promise<void> {
  try {
    await link(path, copy);
  } catch {
    if (!existsSync(copy)) await copyFile(path, copy); // some file systems have no hard links
  }
}

/** Encodes a `State`, and lets other work run meanwhile. */
async function encodeState(saved: Saved, clusters: Pick<State, 'cluster' | 'earlier_clusters'>): Promise<string> {
  const values: string[] = [];
  const bytes: string[] = [];
  for (const [key, value] of saved.values) {
    if (types.isUint8Array(value)) bytes.push(`${JSON.stringify(key)}:"${Buffer.from(value).toString('base64')}"`);
    else values.push(`${JSON.stringify(key)}:${JSON.stringify(value)}`);
    if ((values.length + bytes.length) % ENCODE_BATCH === 0) await setImmediate();
  }
  const head = JSON.stringify({ ...clusters, revision: saved.revision }).slice(0, -1);
  return `${head},"values":{${values.join()}},"bytes":{${bytes.join()}}}`;
}

/** The file from which a mirror starts while the cluster is down. Its problems are warnings, and never stop the mirror. */

import { randomUUID } from 'node:crypto';
import { existsSync } from 'node:fs';
import { mkdir, open, readFile, realpath, rename, rm, stat } from 'node:fs/promises';
import { dirname, resolve } from 'node:path';
import { types } from 'node:util';
import { messageOf } from './errors.js';
import { type Snapshot, changed } from './snapshot.js';

interface State {
  cluster: string | null;
  revision: number;
  values: Record<string, unknown>;
  bytes: Record<string, string>;
}

/** Two lines of JSON: a header that names the format and the prefix, and the state. */
export class CacheFile {
  readonly #path: string;
  readonly #header: string;

  constructor(path: string, prefix: string) {
    this.#path = resolve(path);
    this.#header = `${JSON.stringify(['balsa-mirror', 1, prefix])}\n`;
  }

  async read(expectedCluster: string | undefined): Promise<Snapshot | undefined> {
    if (!existsSync(this.#path)) return undefined;
    try {
      const { cluster, revision, values, bytes } = JSON.parse(await this.#readState()) as State;
      if ((expectedCluster ?? cluster) !== cluster) throw new Error(`it is from cluster ${cluster}`);
      const all = new Map(Object.entries(values));
      for (const [key, text] of Object.entries(bytes)) all.set(key, new Uint8Array(Buffer.from(text, 'base64')));
      return changed(all, [], revision);
    } catch (error) {
      process.emitWarning(`cannot use the cache file ${this.#path}: ${messageOf(error)}`, 'BalsaWarning');
      return undefined;
    }
  }

  /** Replaces the file atomically. Only its owner can read it. */
  async write(snapshot: Snapshot, cluster: string | null): Promise<void> {
    const entries = [...snapshot];
    const values = Object.fromEntries(entries.filter(([, value]) => !types.isUint8Array(value)));
    const bytes = Object.fromEntries(
      entries.flatMap(([key, value]) => (types.isUint8Array(value) ? [[key, Buffer.from(value).toString('base64')]] : [])),
    );
    const path = await realpath(this.#path).catch(() => this.#path);
    const temporary = `${path}.${randomUUID()}`;
    try {
      if (existsSync(path)) await this.#readState();
      await mkdir(dirname(path), { recursive: true });
      const file = await open(temporary, 'wx', 0o600);
      try {
        await file.writeFile(
          this.#header + JSON.stringify({ cluster, revision: snapshot.revision, values, bytes } satisfies State),
        );
        await file.sync();
      } finally {
        await file.close();
      }
      await rename(temporary, path);
    } catch (error) {
      process.emitWarning(`cannot write the cache file ${path}: ${messageOf(error)}`, 'BalsaWarning');
      await rm(temporary).catch(() => {}); // it may not have been created
    }
  }

  async #readState(): Promise<string> {
    if (!(await stat(this.#path)).isFile()) throw new Error('it is not a regular file');
    const text = await readFile(this.#path, 'utf8');
    if (this.#header.startsWith(text.slice(0, this.#header.length))) return text.slice(this.#header.length);
    throw new Error('it is not a cache of this prefix; delete it, or choose another name');
  }
}

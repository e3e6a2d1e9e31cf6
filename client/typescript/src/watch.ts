/**
 * Watches: streams of changes that survive reconnections.
 *
 * The changes of a revision are held back until its last one has arrived, so a new connection can start at the next revision.
 */

import type { IncomingMessage } from 'node:http';
import { ClusterChanged, Compacted, Unavailable } from './errors.js';
import { type Item, type WireItem, keyOf, parseItem } from './items.js';
import { Resource } from './resource.js';
import { sleep } from './time.js';
import type { Transport } from './transport.js';

const RECONNECT_PAUSE_MS = 200;
/** A node confirms a watch every five seconds. */
const SILENCE_MAX_MS = 15_000;

/** A put, or a deletion if there is no `item`. */
export interface Change<T = unknown> {
  key: string;
  revision: number;
  item?: Item<T>;
  /** The item before the change, if the key existed and the watch was opened with `previous`. */
  previous?: Item<T>;
}

type Query = ({ prefix: string } | { key: string }) & { prev?: string | undefined };

interface Connection<T> {
  response: IncomingMessage;
  chunks: AsyncIterator<string, undefined>;
  /** The pieces of the unfinished line, and the fields of the unfinished event. */
  line: string[];
  fields: Map<string, string>;
  /** The changes of the unfinished revision. */
  partial: Change<T>[];
}

/** @internal The connections of one watch. */
export class Stream<T> {
  /** The number of progress events so far. */
  heartbeats = 0;
  #connection: Connection<T> | undefined;
  #connectedAt = -Infinity;

  constructor(
    readonly transport: Transport,
    readonly query: Query,
    readonly signal: AbortSignal,
    public revision?: number,
    public cluster: string | null = null,
  ) {}

  /** Waits for more data, and returns the changes of the revisions that it completes. Connects if necessary. */
  async read(): Promise<Change<T>[]> {
    const connection = (this.#connection ??= await this.#connect());
    if (this.signal.aborted) this.disconnect();
    const timer = setTimeout(() => this.disconnect(), SILENCE_MAX_MS);
    const chunk = await connection.chunks.next().then(
      ({ value }) => value,
      () => undefined,
    );
    clearTimeout(timer);
    if (chunk) return this.#parse(connection, chunk);
    this.disconnect();
    return [];
  }

  disconnect(): void {
    this.#connection?.response.destroy();
    this.#connection = undefined;
  }

  async #connect(): Promise<Connection<T>> {
    await sleep(this.#connectedAt + RECONNECT_PAUSE_MS - performance.now(), this.signal);
    this.#connectedAt = performance.now();
    const query = { ...this.query, from: this.revision === undefined ? undefined : this.revision + 1 };
    const { response, cluster } = await this.transport.send({
      kind: 'stream',
      method: 'GET',
      path: '/v1/watch',
      query,
      signal: this.signal,
    });
    if ((this.cluster ??= cluster) !== cluster) {
      response.destroy();
      throw new ClusterChanged(`the endpoints now belong to cluster ${cluster}; read the keys again, and start a new watch`);
    }
    const chunks = response.setEncoding('utf8')[Symbol.asyncIterator]();
    return { response, chunks, line: [], fields: new Map(), partial: [] };
  }

  #parse(connection: Connection<T>, chunk: string): Change<T>[] {
    const pieces = chunk.split('\n'),
      rest = pieces.pop()!,
      revisions: Change<T>[][] = [];
    for (const piece of pieces) {
      const line = connection.line.splice(0).join('') + piece,
        { fields } = connection;
      if (line) {
        const name = line.slice(0, line.indexOf(': '));
        fields.set(name, (fields.has(name) ? `${fields.get(name)}\n` : '') + line.slice(name.length + 2));
        continue;
      }
      connection.fields = new Map();
      // After complete revisions, the next connection reports the compaction instead.
      if (fields.get('event') === 'compacted' && revisions.length === 0) {
        this.disconnect();
        throw new Compacted('the next changes were compacted', 'compacted');
      }
      this.#receive(connection, fields.get('event'), fields.get('data') ?? '{}');
      if (fields.has('id')) {
        this.revision = Math.max(this.revision ?? 0, Number(fields.get('id')));
        revisions.push(connection.partial.splice(0));
      }
    }
    connection.line.push(rest);
    return revisions.flat();
  }

  #receive(connection: Connection<T>, kind: string | undefined, text: string): void {
    if (kind === 'progress') this.heartbeats++;
    if (kind !== 'put' && kind !== 'delete') return;

    const data = JSON.parse(text) as WireItem & { prev?: WireItem | null };
    const change: Change<T> = { key: keyOf(data), revision: data.revision };
    if (kind === 'put') change.item = parseItem(data);
    if (data.prev) change.previous = parseItem(data.prev);
    connection.partial.push(change);
  }
}

/**
 * The changes to a key or a prefix, in order and without gaps. Iterate with `for await`; leaving the loop closes the watch.
 *
 * It waits through outages, and throws `Compacted` or `ClusterChanged` if it cannot continue.
 */
export class Watch<T = unknown> extends Resource implements AsyncIterable<Change<T>> {
  readonly #stream: Stream<T>;
  #ready: Change<T>[] = [];

  /** @internal */
  constructor(transport: Transport, query: Query, after: number | undefined) {
    super();
    this.#stream = new Stream(transport, query, this.closing, after);
  }

  /** @internal Connects, and waits for the first event, which fixes the revision at which the watch starts. */
  async start(): Promise<void> {
    do this.#ready = await this.#stream.read();
    while (this.#stream.revision === undefined);
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Change<T>, void> {
    try {
      while (!this.closing.aborted) {
        for (const change of this.#ready.splice(0)) if (!this.closing.aborted) yield change;
        this.#ready = await this.#stream.read().catch((error: unknown) => {
          if (error instanceof Unavailable || this.closing.aborted) return [];
          throw error;
        });
      }
    } finally {
      await this.close();
    }
  }

  protected release(): Promise<void> {
    this.#stream.disconnect();
    return Promise.resolve();
  }
}

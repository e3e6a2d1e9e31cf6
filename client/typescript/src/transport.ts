/**
 * The retry loop: sends a call to one node after another until it has a result.
 *
 * Invariant: once an attempt may have been applied, only a response that the cluster recorded with the write settles the outcome.
 * Any other error proves only that the later attempt was not applied.
 */

import { randomUUID } from 'node:crypto';
import { type Agent, type Headers, type Response, fetch } from 'undici';
import { NotConnected, createAgent } from './connections.js';
import { BalsaError, ClusterChanged, Conflict, Denied, NotApplied, OutcomeUnknown, Unavailable, errorOf, hasCode } from './errors.js';
import { encode } from './items.js';
import { Session } from './session.js';
import { type Settings, protectsTokens } from './settings.js';
import { linked, sleep, unlessAborted } from './time.js';

const BACKOFF_MAX_MS = 500;
/** The cluster remembers an idempotency key for ten minutes. */
const KEY_MEMORY_MS = 540_000;
/** The assumed minimum upload rate, which extends the time of an attempt. */
const UPLOAD_BYTES_PER_MS = 512;

export interface Call {
  /** A `read` is safe to repeat, the caller consumes the body of a `stream`, and the node holds a `wait` until it gets a lock. */
  kind: 'read' | 'stream' | 'write' | 'wait';
  method: string;
  path: string;
  query?: Record<string, string | number | undefined>;
  body?: string | Uint8Array;
  headers?: Record<string, string>;
  timeoutMs?: number;
  signal?: AbortSignal | undefined;
  /** Whether an attempt may have been applied. */
  isInDoubt?: boolean;
}

export interface Reply {
  headers: Headers;
  /** The parsed body, except for a stream. */
  data: unknown;
  response: Response;
}

interface Problem {
  code?: string;
  detail?: string;
  outcome?: string;
}

export const post = (kind: Call['kind'], path: string, data: unknown, signal?: AbortSignal): Call =>
  ({ kind, method: 'POST', path, body: encode(data), headers: { 'content-type': 'application/json' }, signal });

export class Transport {
  readonly #agent: Agent;
  #isClosed = false;
  #preferred: number;
  #cluster: string | null = null;
  #session: Session | undefined;
  #opening: Promise<Session | undefined> | undefined;
  /** An unfinished write makes the cluster keep all later responses of its session, so each wait borrows a whole session. */
  #idleSessions: Session[] = [];

  constructor(readonly settings: Settings) {
    this.#agent = createAgent(settings);
    this.#preferred = Math.floor(Math.random() * settings.endpoints.length);
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    await this.#agent.destroy();
  }

  async json<T>(call: Call): Promise<T> {
    return (await this.send(call)).data as T;
  }

  /** Returns the successful response to a call. A write is applied at most once. */
  async send(call: Call): Promise<Reply> {
    const deadline = performance.now() + (call.timeoutMs ?? this.settings.timeoutMs);
    if (call.kind === 'read' || call.kind === 'stream') return this.#retry(call, deadline);
    try {
      for (;;) {
        const reply = await this.#write(call, deadline);
        if (reply) return reply;
      }
    } catch (error) {
      if (!call.isInDoubt || error instanceof Conflict) throw error;
      const code = error instanceof BalsaError ? error.code : undefined;
      throw new OutcomeUnknown(`unknown whether the write was applied: ${error instanceof Error ? error.message : 'aborted'}`, code, error);
    }
  }

  /** Returns `undefined` if the session has expired and the write can be sent in a new one. */
  async #write(call: Call, deadline: number): Promise<Reply | undefined> {
    const session = call.kind === 'wait'
      ? (this.#idleSessions.pop() ?? (await unlessAborted(this.#openSession(), call.signal)))
      : (this.#session ?? (await unlessAborted(this.#openSharedSession(), call.signal)));
    if (!session) {
      const key = randomUUID();
      return this.#retry(call, Math.min(deadline, performance.now() + KEY_MEMORY_MS), () => ({ 'idempotency-key': key }));
    }
    const sequence = session.begin();
    let isUsable = true;
    try {
      return await this.#retry(call, deadline, () => ({ 'balsa-session': session.header(sequence) }));
    } catch (error) {
      isUsable = !hasCode(error, 'session_expired', 'request_mismatch');
      if (isUsable || call.isInDoubt) throw error;
      return undefined;
    } finally {
      session.finish(sequence);
      if (call.kind === 'wait' && isUsable) this.#idleSessions.push(session);
      else if (this.#session === session && !isUsable) this.#session = undefined;
    }
  }

  /** Concurrent first writes open only one session. */
  #openSharedSession(): Promise<Session | undefined> {
    return (this.#opening ??= this.#openSession().then(session => (this.#session = session)).finally(() => (this.#opening = undefined)));
  }

  /** Returns `undefined` if the cluster has no room for another session. */
  async #openSession(): Promise<Session | undefined> {
    try {
      return new Session((await this.json<{ session: number }>({ kind: 'read', method: 'POST', path: '/v1/sessions' })).session);
    } catch (error) {
      if (hasCode(error, 'reply_table_full')) return undefined;
      throw error;
    }
  }

  async #retry(call: Call, deadline: number, writeId?: () => Record<string, string>): Promise<Reply> {
    const { endpoints, timeoutMs } = this.settings;
    // An attempt is shorter than the call, so that a hung node leaves time to try others.
    const limit = Math.min(Math.max(Math.min(deadline - performance.now(), timeoutMs) / 3, 200), 10_000) + (call.body?.length ?? 0) / UPLOAD_BYTES_PER_MS;
    for (let place = this.#preferred, retries = 0; ; ) {
      call.signal?.throwIfAborted();
      if (this.#isClosed) throw new NotApplied('the client is closed');
      const started = performance.now(), token = this.settings.token();
      try {
        return await this.#attempt(endpoints[place]!, call, { ...call.headers, ...writeId?.() }, token, Math.max(Math.min(limit, deadline - started), 50));
      } catch (error) {
        call.signal?.throwIfAborted();
        if (error instanceof Denied && error.code !== 'forbidden' && this.settings.rereadToken() !== token) continue;
        if (!(error instanceof Unavailable) || (error.code === 'reply_table_full' && call.path === '/v1/sessions')) throw error;
        const isWaiting = call.kind === 'wait' && performance.now() - started >= limit - 10;
        if (this.#preferred === place && !isWaiting) this.#preferred = (place + 1) % endpoints.length;
        place = (place + 1) % endpoints.length;
        retries = isWaiting ? 0 : retries + 1;
        const pause = retries > 1 ? ((1 + Math.random()) / 2) * Math.min(5 * 2 ** retries, BACKOFF_MAX_MS) : 0;
        if (performance.now() + pause >= deadline) throw error;
        await sleep(pause, call.signal);
      }
    }
  }

  /** Sends a call once. Throws `Unavailable` if another attempt can help. */
  async #attempt(endpoint: string, call: Call, headers: Record<string, string>, token: string | undefined, limit: number): Promise<Reply> {
    if (this.settings.expectedCluster && call.method !== 'GET') await this.#checkCluster(endpoint, limit, call.signal);
    if (token && protectsTokens(endpoint)) headers.authorization = `Bearer ${token}`;
    // The node's own timeout comes first, so that its response states the outcome.
    if (limit >= 1_200 && call.kind !== 'wait') headers['balsa-timeout-ms'] = String(Math.round(limit - 200));
    const query = Object.entries(call.query ?? {}).flatMap(([name, value]) => (value === undefined ? [] : [`${name}=${encodeURIComponent(value)}`]));
    const url = `${endpoint}${call.path}${query.length ? '?' : ''}${query.join('&')}`;
    const { controller, unlink } = linked(call.signal);
    const timer = setTimeout(() => controller.abort(new Error('timed out')), limit);
    let response: Response, data: unknown;
    try {
      response = await fetch(url, { method: call.method, headers, body: call.body, signal: controller.signal, redirect: 'error', window: null, dispatcher: this.#agent });
      const isNode = response.ok ? response.headers.has('balsa-revision') : response.headers.get('content-type')?.startsWith('application/problem+json');
      if (!isNode) await response.body?.cancel();
      else if (call.kind === 'stream' && response.ok) data = null;
      else {
        timer.refresh();
        data = response.headers.get('content-type')?.includes('json') ? await response.json() : await response.text();
      }
    } catch (error) {
      const cause = (error as Error | undefined)?.cause ?? error;
      if (cause instanceof NotConnected) throw new Unavailable(`cannot connect to ${endpoint}: ${cause.message}`);
      call.isInDoubt = true;
      throw new Unavailable(`no response from ${endpoint}: ${cause instanceof Error ? cause.message : 'aborted'}`, undefined, error);
    } finally {
      clearTimeout(timer);
      unlink();
    }
    if (!response.ok || data === undefined) throw failure(endpoint, call, response.status, data as Problem | undefined, !!token && !headers.authorization);
    this.#noteCluster(response.headers.get('balsa-cluster'));
    return { headers: response.headers, data, response };
  }

  async #checkCluster(endpoint: string, limit: number, signal: AbortSignal | undefined): Promise<void> {
    const { headers } = await this.#attempt(endpoint, { kind: 'read', method: 'GET', path: '/livez', signal }, {}, undefined, limit);
    const found = headers.get('balsa-cluster'), expected = this.settings.expectedCluster;
    if (found === expected) return;
    // A node without a leader may be a former member, while other endpoints are right.
    const kind = headers.has('balsa-leader') ? ClusterChanged : Unavailable;
    throw new kind(`${endpoint} belongs to cluster ${found}, not ${expected}; after a restore, run \`balsa context accept\``);
  }

  /** Drops the sessions of a replaced cluster, whose numbers may now belong to other clients. */
  #noteCluster(cluster: string | null): void {
    if (this.#cluster !== null && cluster !== this.#cluster) [this.#session, this.#idleSessions] = [undefined, []];
    this.#cluster = cluster;
  }
}

function failure(endpoint: string, call: Call, status: number, problem: Problem | undefined, isTokenWithheld: boolean): NotApplied {
  if (!problem) {
    call.isInDoubt ||= status < 400 || status >= 500; // a proxy may have forwarded the request
    return errorOf(status, undefined, `${endpoint} did not respond like a Balsa node: status ${status}`);
  }
  // For an expired session, the node's doubt concerns only earlier attempts, which this client knows about.
  call.isInDoubt ||= problem.code !== 'session_expired' && (problem.outcome ?? (status >= 500 ? 'unknown' : 'not_applied')) !== 'not_applied';
  const hint = status === 401 && isTokenWithheld ? '; the token is not sent to another machine without https://' : '';
  return errorOf(status, problem.code, `${problem.detail}${hint}`);
}

/**
 * The retry loop: sends a call to one node after another until it has a result.
 *
 * Invariant: once an attempt may have been applied, only a response that the cluster recorded with the write settles the outcome.
 * Any other error proves only that the later attempt was not applied.
 */

import { randomUUID } from 'node:crypto';
import type { IncomingMessage } from 'node:http';
import { finished } from 'node:stream/promises';
import { Connections, type Lane, NotConnected } from './connections.js';
import {
  BalsaError,
  ClusterChanged,
  Conflict,
  Denied,
  NotApplied,
  OutcomeUnknown,
  Unavailable,
  errorOf,
  hasCode,
  messageOf,
} from './errors.js';
import { encode } from './items.js';
import { type Identity, Lineage, checkOneCluster, identityOf } from './lineage.js';
import { Queue, Queues } from './queue.js';
import { Session } from './session.js';
import { type Settings, protectsTokens } from './settings.js';
import { SilenceDetector } from './silence.js';
import { linked, sharedController, sleep, unlessAborted } from './time.js';

const BACKOFF_MAX_MS = 500;
/** The part of its timeout that a call may spend in the queue. A write that is sent at the last moment has an unknown outcome. */
const QUEUE_SHARE = 0.9;
/** The cluster remembers an idempotency key for ten minutes. */
const KEY_MEMORY_MS = 540_000;
/** The assumed minimum upload rate, which extends the time of an attempt. */
const UPLOAD_BYTES_PER_MS = 512;
/** After the first endpoint has responded to a survey, the others get as long again, plus this time. */
const STRAGGLER_WAIT_MS = 500;

export interface Call {
  /** A `read` is safe to repeat, the caller consumes the body of a `stream`, and the node holds a `wait` until it gets a lock. */
  kind: 'read' | 'stream' | 'write' | 'wait';
  method: string;
  path: string;
  query?: Record<string, string | number | undefined>;
  body?: string | Uint8Array;
  headers?: Record<string, string>;
  timeoutMs?: number;
  /** `upkeep` is for releases, checks of locks, and reads for mirrors. */
  lane?: Lane | undefined;
  /** Whether the call is sent even if the client is closed. */
  isCleanup?: boolean;
  /** The limit for the first attempt, if it is shorter than usual. It doubles with each retry. */
  firstLimitMs?: number;
  signal?: AbortSignal | undefined;
  /** Whether an attempt may have been applied. */
  isInDoubt?: boolean;
}

export interface Reply {
  cluster: string | null;
  /** The parsed body, except for a stream. */
  data: unknown;
  text: string;
  response: IncomingMessage;
}

/** A registration or an election. The client's writes of its key keep its lease. */
export interface KeyOwner {
  readonly leaseId: number;
  remember?(value: unknown, contentType: string | undefined): void;
}

interface Problem {
  code?: string;
  detail?: string;
  outcome?: string;
}

export const post = (kind: Call['kind'], path: string, data: unknown, signal?: AbortSignal): Call => ({
  kind,
  method: 'POST',
  path,
  body: encode(data),
  headers: { 'content-type': 'application/json' },
  signal,
});

const laneOf = ({ lane, kind }: Call): Lane => lane ?? (kind === 'stream' || kind === 'wait' ? 'lasting' : 'ordinary');

export class Transport {
  /** The callers that wait for each lock. One that waits in the cluster costs a socket and renewals, so most wait here. */
  readonly waiters = new Queues(32);
  /** The clusters that this client has followed, unless a setting names its cluster. */
  readonly lineage = new Lineage();
  /** The registrations and elections of this client, by their keys. */
  readonly keyOwners = new Map<string, KeyOwner>();
  readonly #connections: Connections;
  readonly #silence: SilenceDetector;
  readonly #queues = {
    ordinary: new Queue(64),
    renewal: new Queue(128),
    waiterRenewal: new Queue(32),
    upkeep: new Queue(16),
    lasting: new Queue(Infinity),
  };
  #isClosed = false;
  #preferred: number;
  #mustCompare: boolean;
  #surveying: Promise<Map<string, Identity>> | undefined;
  #session: Session | undefined;
  #opening: Promise<Session | undefined> | undefined;
  /** An unfinished write makes the cluster keep all later responses of its session, so each wait borrows a whole session. */
  #idleSessions: Session[] = [];

  constructor(readonly settings: Settings) {
    this.#connections = new Connections(settings);
    this.#silence = new SilenceDetector(settings.endpoints, (endpoint, limitMs) => this.#probe(endpoint, limitMs));
    this.#preferred = Math.floor(Math.random() * settings.endpoints.length);
    this.#mustCompare = settings.endpoints.length > 1 && !settings.expectedCluster;
  }

  close(): void {
    this.#isClosed = true;
    this.#connections.close();
  }

  async json<T>(call: Call): Promise<T> {
    return (await this.send(call)).data as T;
  }

  /** Makes an idempotent call that frees something, even if the client is closed. */
  cleanUp<T>(method: string, path: string, timeoutMs: number, more: Pick<Call, 'query' | 'headers'> = {}): Promise<T> {
    timeoutMs = Math.min(timeoutMs, this.settings.timeoutMs);
    return this.json({ kind: 'read', method, path, timeoutMs, lane: 'upkeep', isCleanup: true, ...more });
  }

  disown(key: string, owner: KeyOwner): void {
    if (this.keyOwners.get(key) === owner) this.keyOwners.delete(key);
  }

  /** Returns the identity of the client's cluster, or `undefined` if the node that responds has no leader. */
  async identity(signal: AbortSignal): Promise<Identity | undefined> {
    return identityOf(
      (await this.send({ kind: 'read', method: 'GET', path: '/livez', lane: 'upkeep', signal })).response.headers,
    );
  }

  /** Returns the successful response to a call. A write is applied at most once. */
  async send(call: Call): Promise<Reply> {
    const timeoutMs = call.timeoutMs ?? this.settings.timeoutMs;
    const deadline = performance.now() + timeoutMs;
    const queue = this.#queues[laneOf(call)];
    if (!(await queue.enter(timeoutMs * QUEUE_SHARE, call.signal))) {
      call.signal?.throwIfAborted();
      throw new Unavailable("the call was not sent, because this client's earlier calls did not finish within the timeout");
    }
    try {
      return await this.#send(call, deadline);
    } finally {
      queue.leave();
    }
  }

  async #send(call: Call, deadline: number): Promise<Reply> {
    if (this.#mustCompare && !this.lineage.current) await this.#compareEndpoints(call, (deadline - performance.now()) / 3);
    if (call.kind === 'read' || call.kind === 'stream') return this.#retry(call, deadline);
    try {
      for (;;) {
        const reply = await this.#write(call, deadline);
        if (reply) return reply;
      }
    } catch (error) {
      if (!call.isInDoubt || error instanceof Conflict) throw error;
      const code = error instanceof BalsaError ? error.code : undefined;
      throw new OutcomeUnknown(`unknown whether the write was applied: ${messageOf(error)}`, code, error);
    }
  }

  /** Throws if the endpoints belong to several clusters. Otherwise, the client would use whichever it tries first. */
  async #compareEndpoints(call: Call, limit: number): Promise<void> {
    const found = await this.#survey(call, limit);
    checkOneCluster(found);
    this.#mustCompare = false;
    for (const { cluster } of found.values()) this.lineage.startWith([cluster]);

    const { endpoints } = this.settings;
    if (found.size && !found.has(endpoints[this.#preferred]!)) this.#preferred = endpoints.findIndex(one => found.has(one));
  }

  /** Returns the identities of the endpoints that respond in time. Concurrent calls share one survey. */
  #survey(call: Call, limit: number): Promise<Map<string, Identity>> {
    call.signal?.throwIfAborted();
    if (this.#isClosed && !call.isCleanup) throw new NotApplied('the client is closed');
    this.#surveying ??= this.#identifyAll(laneOf(call), limit).finally(() => (this.#surveying = undefined));
    return unlessAborted(this.#surveying, call.signal);
  }

  async #identifyAll(lane: Lane, limit: number): Promise<Map<string, Identity>> {
    const found = new Map<string, Identity>();
    const started = performance.now();
    const controller = sharedController();
    const timers = [setTimeout(() => controller.abort(), limit)];

    const identify = async (endpoint: string) => {
      const identity = await this.#identify(endpoint, lane, controller.signal);
      const tookMs = performance.now() - started;
      timers.push(setTimeout(() => controller.abort(), tookMs + STRAGGLER_WAIT_MS));
      if (!identity) return;

      found.set(endpoint, identity);
      this.#silence.heard(endpoint, tookMs);
    };
    await Promise.allSettled(this.settings.endpoints.map(identify));
    timers.forEach(clearTimeout);
    return found;
  }

  /** Returns an endpoint's identity, unless it has no leader. */
  async #identify(endpoint: string, lane: Lane, signal: AbortSignal): Promise<Identity | undefined> {
    const response = await this.#connections.send(lane, `${endpoint}/livez`, {
      method: 'GET',
      headers: {},
      body: undefined,
      signal,
    });
    await finished(response.resume());
    return response.statusCode === 200 ? identityOf(response.headers) : undefined;
  }

  /** Returns whether an endpoint can serve this client. */
  async #probe(endpoint: string, limitMs: number): Promise<boolean> {
    if (this.#isClosed) return false;

    const controller = new AbortController();
    const timer = setTimeout(() => controller.abort(), limitMs);
    const identity = await this.#identify(endpoint, 'upkeep', controller.signal).catch(() => undefined);
    clearTimeout(timer);

    const own = this.settings.expectedCluster || this.lineage.current;
    return identity !== undefined && (!own || identity.cluster === own);
  }

  /** Returns `undefined` if the session has expired and the write can be sent in a new one. */
  async #write(call: Call, deadline: number): Promise<Reply | undefined> {
    const session =
      call.kind === 'wait'
        ? (this.#idleSessions.pop() ?? (await unlessAborted(this.#openSession(), call.signal)))
        : (this.#session ?? (await unlessAborted(this.#openSharedSession(), call.signal)));
    if (!session) {
      const key = idempotencyKey();
      return this.#retry(call, Math.min(deadline, performance.now() + KEY_MEMORY_MS), () => key);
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
    return (this.#opening ??= this.#openSession()
      .then(session => (this.#session = session))
      .finally(() => (this.#opening = undefined)));
  }

  /** Returns `undefined` if the cluster has no room for another session. */
  async #openSession(): Promise<Session | undefined> {
    try {
      // The caller has already passed the queue.
      const { data } = await this.#retry(
        { kind: 'read', method: 'POST', path: '/v1/sessions' },
        performance.now() + this.settings.timeoutMs,
      );
      return new Session((data as { session: number }).session);
    } catch (error) {
      if (hasCode(error, 'reply_table_full')) return undefined;
      throw error;
    }
  }

  async #retry(call: Call, deadline: number, writeId?: () => Record<string, string>): Promise<Reply> {
    const { endpoints, timeoutMs } = this.settings;
    // An attempt is shorter than the call, so that a hung node leaves time to try others.
    const limit =
      Math.min(Math.max(Math.min(deadline - performance.now(), timeoutMs) / 3, 200), 10_000) +
      (call.body?.length ?? 0) / UPLOAD_BYTES_PER_MS;
    for (let place = this.#preferred, retries = 0; ;) {
      call.signal?.throwIfAborted();
      if (this.#isClosed && !call.isCleanup) throw new NotApplied('the client is closed');
      const started = performance.now(),
        token = this.settings.token();
      try {
        return await this.#attempt(
          endpoints[place]!,
          call,
          { ...call.headers, ...writeId?.() },
          token,
          Math.max(Math.min(limit, (call.firstLimitMs ?? Infinity) * 2 ** retries, deadline - started), 50),
        );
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
  async #attempt(
    endpoint: string,
    call: Call,
    headers: Record<string, string>,
    token: string | undefined,
    limit: number,
  ): Promise<Reply> {
    const { expectedCluster, unproven } = this.settings;
    if (!expectedCluster) return this.#attemptInLineage(endpoint, call, headers, token, limit);
    if (unproven.has(endpoint)) {
      const { signal, lane } = call;
      await this.#request(endpoint, { kind: 'read', method: 'GET', path: '/livez', signal, lane }, {}, undefined, limit);
      unproven.delete(endpoint);
    }
    return this.#request(endpoint, call, headers, token, limit, expectedCluster);
  }

  /** Sends a call to the cluster that the client follows, and looks for that cluster if the endpoint has another one. */
  async #attemptInLineage(
    endpoint: string,
    call: Call,
    headers: Record<string, string>,
    token: string | undefined,
    limit: number,
  ): Promise<Reply> {
    const cluster = this.lineage.current;
    try {
      return await this.#request(endpoint, call, headers, token, limit, cluster);
    } catch (error) {
      if (!cluster || !(error instanceof ClusterChanged)) throw error;
    }
    if (this.lineage.current === cluster) this.lineage.choose(await this.#survey(call, limit), this.settings.endpoints.length);
    throw new Unavailable(`${endpoint} does not belong to cluster ${cluster}`);
  }

  async #request(
    endpoint: string,
    call: Call,
    headers: Record<string, string>,
    token: string | undefined,
    limit: number,
    expectedCluster?: string,
  ): Promise<Reply> {
    for (const [name, value] of call.method === 'GET' ? [] : Object.entries(this.settings.inherited))
      headers[name] = `${value} ${call.headers?.[name] ?? ''}`.trim();
    if (call.method !== 'GET') headers['balsa-keep-text'] = 'true';
    if (token && protectsTokens(endpoint)) headers.authorization = `Bearer ${token}`;
    // The node's own timeout comes first, so that its response states the outcome.
    if (limit >= 1_200 && call.kind !== 'wait') headers['balsa-timeout-ms'] = String(Math.round(limit - 200));
    const query = Object.entries({ ...call.query, expected_cluster: expectedCluster }).flatMap(([name, value]) =>
      value === undefined ? [] : [`${name}=${encodeURIComponent(value)}`],
    );
    const url = `${endpoint}${call.path}${query.length ? '?' : ''}${query.join('&')}`;
    const { controller, unlink } = linked(call.signal);
    const timeOut = () => controller.abort(new Error('timed out'));
    const timer = setTimeout(timeOut, limit);
    const sentAt = performance.now();
    const endWatch = this.#silence.watch(endpoint, call.body?.length ?? 0, timeOut);
    let response: IncomingMessage,
      data: unknown,
      text = '',
      isSuccess: boolean;
    try {
      response = await this.#connections.send(laneOf(call), url, {
        method: call.method,
        headers,
        body: call.body,
        signal: controller.signal,
      });
      endWatch();
      if ('balsa-leader' in response.headers)
        this.#silence.heard(endpoint, call.kind === 'wait' ? undefined : performance.now() - sentAt);

      isSuccess = response.statusCode! < 300;
      const type = response.headers['content-type'] ?? '';
      const isNode = isSuccess ? 'balsa-revision' in response.headers : type.startsWith('application/problem+json');
      if (!isNode) response.destroy();
      else if (call.kind === 'stream' && isSuccess) data = null;
      else {
        for await (const chunk of response.setEncoding('utf8')) {
          text += chunk as string;
          timer.refresh();
        }
        data = type.includes('json') ? JSON.parse(text) : text;
      }
    } catch (error) {
      if (error instanceof NotConnected) throw new Unavailable(`cannot connect to ${endpoint}: ${error.message}`);
      call.isInDoubt = true;
      throw new Unavailable(`no response from ${endpoint}: ${messageOf(error)}`, undefined, error);
    } finally {
      clearTimeout(timer);
      endWatch();
      unlink();
    }
    this.#checkCluster(endpoint, call, response);
    if (!isSuccess || data === undefined)
      throw failure(endpoint, call, response.statusCode!, data as Problem | undefined, !!token && !headers.authorization);
    const cluster = (response.headers['balsa-cluster'] as string | undefined) ?? null;
    return { cluster, data, text, response };
  }

  /** Throws if a response comes from another cluster than the client's. */
  #checkCluster(endpoint: string, call: Call, response: IncomingMessage): void {
    const mismatch = 'balsa-revision' in response.headers && this.#mismatch(endpoint, response);
    if (!mismatch) return;
    if (!response.complete) response.destroy();
    call.isInDoubt ||= response.statusCode! < 400 || response.statusCode! >= 500;
    throw mismatch;
  }

  /** Returns the error for a node's response from another cluster. The first response chooses the client's cluster. */
  #mismatch(endpoint: string, { headers, statusCode }: IncomingMessage): NotApplied | undefined {
    const found = (headers['balsa-cluster'] as string | undefined) ?? null;
    const hasLeader = 'balsa-leader' in headers;
    const expected = this.settings.expectedCluster;

    if (!expected) {
      if (found && hasLeader) this.lineage.startWith([found]);
      // Only a request that was sent before the first response has named no cluster, and can be served by another one.
      const isForeign = found && this.lineage.current && !this.lineage.clusters.includes(found) && statusCode !== 421;
      return isForeign ? this.lineage.unrelated(endpoint, found) : undefined;
    }

    if (found === expected) return undefined;
    // A node without a leader may be a former member, while other endpoints are right.
    const kind = hasLeader ? ClusterChanged : Unavailable;
    return new kind(`${endpoint} belongs to cluster ${found}, not ${expected}; after a restore, run \`balsa context accept\``);
  }
}

/** Returns a header that makes a write safe to repeat. A node whose leader has failed then sends it to the next one. */
export function idempotencyKey(): Record<string, string> {
  return { 'idempotency-key': randomUUID() };
}

function failure(
  endpoint: string,
  call: Call,
  status: number,
  problem: Problem | undefined,
  isTokenWithheld: boolean,
): NotApplied {
  if (!problem) {
    call.isInDoubt ||= status < 400 || status >= 500; // a proxy may have forwarded the request
    return errorOf(status, undefined, `${endpoint} did not respond like a Balsa node: status ${status}`);
  }
  // For an expired session, the node's doubt concerns only earlier attempts, which this client knows about.
  call.isInDoubt ||=
    problem.code !== 'session_expired' && (problem.outcome ?? (status >= 500 ? 'unknown' : 'not_applied')) !== 'not_applied';
  const hint = status === 401 && isTokenWithheld ? '; the token is not sent to another machine without https://' : '';
  return errorOf(status, problem.code, `${problem.detail}${hint}`);
}

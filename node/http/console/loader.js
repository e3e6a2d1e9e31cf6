/**
 * The one way to load data. A loader polls, times out, falls back to the node's local data without a quorum, and recovers by
 * itself. It reports every failure to the session, so that `Problems` says what is old and why, whatever the view does.
 *
 * Loaders poll instead of watching: browsers allow six connections per host, so with watches a seventh tab would hang.
 */
import { html, useEffect, useLayoutEffect, useRef, useState } from './preact.js';
import { RequestError, parseWithLeases, send, withQuery } from './api.js';
import { clock, prose } from './format.js';
import { redraw, session } from './session.js';

/** The reason why data is old or missing, and the time at which the shown data was read, if there is any. @typedef {{ text: string, concernsCluster?: boolean, readAt?: number }} Problem */
/** The first items of a list, and whether the node has more. @template T @typedef {{ items: T[], more: boolean }} Listing */

const RETRY_MS = 1_000;
/** A loader pauses for a multiple of the time that its last read took, which limits the load that a large view causes. */
const PAUSE_PER_READ_TIME = 3, LOAD_PAUSE_MAX_MS = 5_000;
/** Data counts as old once it has outlived its interval by this much, as on a slow link or in a tab that was hidden. */
const OVERDUE_MS = 10_000;
/** The most requests that one read has in flight. More would wait in the browser, where they look like a silent node. */
const REQUESTS_MAX = 4;
/** The routes that accept `consistency=stale`. */
const LOCAL_ROUTES = /^v1\/(kv|locks|leases)\b/;

/** Sends the requests of one read. */
export class Reader {
  /** Whether a response came from the node's local data. */
  isLocal = false;
  #owner;
  #signal;
  #showsRequest;
  /** The last request of each queue. @type {Promise<unknown>[]} */
  #queues = Array(REQUESTS_MAX).fill(Promise.resolve());
  #requests = 0;

  /** @param {import('./session.js').Session} owner @param {AbortSignal} signal @param {boolean} showsRequest puts the first request into the page's footer */
  constructor(owner, signal, showsRequest) {
    this.#owner = owner;
    this.#signal = signal;
    this.#showsRequest = showsRequest;
  }

  /** Returns the body of a GET request. @param {string} target @param {number} [bytesMax] @returns {Promise<string>} */
  text(target, bytesMax) {
    const queue = this.#requests++ % REQUESTS_MAX;
    const response = this.#queues[queue].then(() => this.#get(target, bytesMax));
    this.#queues[queue] = response.catch(() => undefined);
    return response;
  }

  /** @param {string} target @param {number} [bytesMax] */
  async #get(target, bytesMax) {
    if (this.#showsRequest) {
      this.#showsRequest = false;
      this.#owner.lastRequest = { target };
      redraw();
    }

    const options = { signal: this.#signal, bytesMax };
    const hasLocalForm = LOCAL_ROUTES.test(target);
    if (!this.isLocal || !hasLocalForm) {
      try {
        return await send(this.#owner, { target }, options);
      } catch (error) {
        if (!(error instanceof RequestError && error.lacksQuorum && hasLocalForm)) throw error;
      }
    }

    this.isLocal = true;
    return send(this.#owner, { target: withQuery(target, { consistency: 'stale' }) }, options);
  }

  /** @param {string} target @returns {Promise<any>} */
  async json(target) {
    return parseWithLeases(await this.text(target));
  }

  /**
   * Reads at least `wanted` items of a list that pages with `after`.
   * @param {string} target @param {string} list the field with the items @param {string} id the field that orders them @param {number} wanted
   * @returns {Promise<Listing<any>>}
   */
  async list(target, list, id, wanted) {
    /** @type {any[]} */
    const items = [];
    for (;;) {
      const page = await this.json(withQuery(target, { after: items.at(-1)?.[id] }));
      items.push(...page[list]);
      if (!page.more || items.length >= wanted) return { items, more: page.more };
    }
  }
}

/**
 * Keeps the result of `read` up to date while the page is visible, and reads again after each action.
 * @template T
 * @param {(reader: Reader, previous: T | undefined) => Promise<T>} read
 * @param {object} options
 * @param {number} options.intervalMs the pause between two reads
 * @param {unknown[]} [options.subject] the values that say what is read; a change discards the data
 * @param {unknown[]} [options.triggers] the values whose change causes a read, during which the data stays
 * @param {boolean} [options.isQuiet] keeps the request out of the page's footer
 * @returns {{ data: T | undefined, isOld: boolean, readAt: number }} `data` is undefined until a read has succeeded
 */
export function useLoader(read, { intervalMs, subject = [], triggers = [], isQuiet = false }) {
  const owner = session;
  const [, setReads] = useState(0);

  const subjectId = JSON.stringify([owner.cluster, ...subject]);
  const empty = { subjectId, data: /** @type {T | undefined} */ (undefined), readAt: 0, hasStarted: false };
  const latest = useRef(empty);
  if (latest.current.subjectId !== subjectId) latest.current = empty;
  const state = latest.current;

  /** @param {Omit<Problem, 'readAt'> | null} problem */
  const report = problem => {
    if (problem) owner.problems.set(state, { ...problem, readAt: state.data === undefined ? undefined : state.readAt });
    if (problem || owner.problems.delete(state)) redraw();
  };
  useLayoutEffect(() => () => report(null), [state]);

  /** Reads once, and returns the pause before the next read. @param {AbortSignal} signal */
  const readOnce = async signal => {
    const begunAt = Date.now();
    const ended = new AbortController();
    const reader = new Reader(owner, AbortSignal.any([signal, ended.signal]), !isQuiet && !state.hasStarted);
    state.hasStarted = true;
    try {
      const data = await read(reader, state.data);
      signal.throwIfAborted();
      Object.assign(state, { data, readAt: begunAt });
      report(reader.isLocal ? LOCAL_DATA : null);
      return reader.isLocal ? RETRY_MS : Math.max(intervalMs, Math.min(PAUSE_PER_READ_TIME * (Date.now() - begunAt), LOAD_PAUSE_MAX_MS));
    } catch (error) {
      if (signal.aborted) return 0;

      // The user may no longer see the data, or it no longer exists.
      const isRejected = error instanceof RequestError && [401, 403, 404, 410].includes(error.status);
      if (isRejected) state.data = undefined;
      report(describe(/** @type {Error} */ (error)));
      return isRejected ? Math.max(intervalMs, RETRY_MS) : RETRY_MS;
    } finally {
      ended.abort(); // after an error, the other requests of the read are useless
    }
  };

  useEffect(() => {
    if (state.data === undefined || !Number.isFinite(intervalMs)) return;

    const timer = setTimeout(() => owner.problems.has(state) || report({ text: 'Still updating.' }), state.readAt + intervalMs + OVERDUE_MS - Date.now());
    return () => clearTimeout(timer);
  }, [state, state.readAt]);

  useEffect(() => {
    const stop = new AbortController();
    const signal = AbortSignal.any([stop.signal, owner.ending.signal]);
    (async () => {
      while (!signal.aborted) {
        const pauseMs = await readOnce(signal);
        if (signal.aborted) return;

        setReads(reads => reads + 1);
        await pause(pauseMs, signal);
      }
    })();
    return () => stop.abort();
  }, [state, owner.actionsFinished, ...triggers]);

  return { data: state.data, isOld: owner.problems.has(state), readAt: state.readAt };
}

/** Waits for a time, and then until the page is visible. @param {number} ms @param {AbortSignal} signal @returns {Promise<void>} */
function pause(ms, signal) {
  return new Promise(resolve => {
    const done = new AbortController();
    const finish = () => { clearTimeout(timer); done.abort(); resolve(); };
    const finishIfVisible = () => document.hidden || finish();
    const timer = Number.isFinite(ms) ? setTimeout(finishIfVisible, ms) : undefined;
    if (timer) document.addEventListener('visibilitychange', finishIfVisible, { signal: done.signal });
    signal.addEventListener('abort', finish, { signal: done.signal });
  });
}

const LOCAL_DATA = { text: "No quorum is available. This is the node's local data, which may be stale.", concernsCluster: true };

/** @param {Error} error @returns {Problem} */
function describe(error) {
  if (!(error instanceof RequestError)) return { text: error.message };
  if (error.isSilence) return { text: 'No response from this node. Retrying. If you use a port-forward, restart it.' };
  if (error.lacksQuorum) return { text: 'No quorum is available, so this cannot be read. Retrying.', concernsCluster: true };
  return { text: `Reading failed: ${error.message.replace(/\.?$/, '.')}`, concernsCluster: error.status >= 500 };
}

/** Shows each distinct problem of the page's loaders, with the age of the oldest data that it affects. */
export function Problems() {
  const byText = Map.groupBy(session.problems.values(), problem => problem.text);
  return [...byText].map(([text, problems]) => {
    const oldest = Math.min(...problems.map(problem => problem.readAt ?? Infinity));
    const showsAge = Number.isFinite(oldest) && text !== LOCAL_DATA.text;
    return html`<div key=${text} class="lost" role="alert">${prose(text)}${showsAge && ` The data below is from ${clock(oldest)}.`}
      ${problems[0].concernsCluster && html` <a href="#/cluster">See Cluster</a>`}</div>`;
  });
}

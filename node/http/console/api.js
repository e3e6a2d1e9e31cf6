/** The HTTP transport. Views use it only through a loader or an action, which report its errors. */
import { path } from './format.js';
import { TOKEN_REQUIRED, redraw, requireToken } from './session.js';

/** @typedef {import('./session.js').Session} Session */
/** A request. Its target is relative, so that the console works behind any path. @typedef {{ target: string, method?: string, headers?: Record<string, string>, body?: string | Blob }} Request */

/** The time for which a node may try to reach a quorum. */
const DEADLINE_MS = 2_000;
/** The time without a byte of the response after which the node counts as unresponsive. */
const SILENCE_MS = 5_000;
/** The slowest upload that does not time out, in bytes per millisecond. Browsers report no progress of an upload. */
const UPLOAD_RATE_MIN = 10;

/** A failed request. */
export class RequestError extends Error {
  /** @param {number} status 0 if there was no response @param {{ detail?: string, code?: string, outcome?: string }} [problem] */
  constructor(status, { detail, code = '', outcome = '' } = {}) {
    super(detail ?? (status ? `The server responded with status ${status}.` : 'This node is not responding.'));
    this.status = status;
    this.code = code;
    this.outcome = outcome;
  }

  /** Whether the node did not respond. A proxy reports that without an error code. */
  get isSilence() { return this.status === 0 || (this.status >= 500 && !this.code); }

  get lacksQuorum() { return ['no_leader', 'not_confirmed'].includes(this.code); }
}

/**
 * Sends a request with a session's token, and returns the response's body. Throws a `RequestError` unless the status is 200.
 * @param {Session} owner @param {Request} request
 * @param {{ signal?: AbortSignal, bytesMax?: number }} [options] a longer response than `bytesMax` fails with the code `too_long`
 * @returns {Promise<string>}
 */
export async function send(owner, request, options = {}) {
  const { response, text } = await exchange(owner, request, options);
  owner.ending.signal.throwIfAborted();

  // A port-forward may come back with another cluster.
  const cluster = response.headers.get('balsa-cluster') ?? owner.cluster;
  if (cluster !== owner.cluster) {
    if (owner.cluster) {
      owner.notices = owner.notices.filter(notice => !notice.offer);
      owner.notices.push({ state: 'partial', title: 'This address now leads to another cluster.' });
      owner.question = null;
    }
    owner.cluster = cluster;
    redraw();
  }

  if (text === null) throw new RequestError(response.status, { code: 'too_long' });
  if (response.ok) return text;

  const problem = response.headers.get('content-type')?.startsWith('application/problem+json') ? JSON.parse(text) : {};
  if (response.status === 401) {
    // A visitor who has merely asked for too much keeps the views that need no token.
    const isVisitor = !owner.token && owner.user === 'anonymous' && owner.rights.rules.length > 0 && problem.code !== 'credentials_invalid';
    if (!isVisitor) requireToken(rejection(owner, problem));
    problem.detail = 'Sign in to continue.';
  }
  throw new RequestError(response.status, problem);
}

/** @param {Session} owner @param {Request} request @param {{ signal?: AbortSignal, bytesMax?: number }} options */
async function exchange(owner, { target, method, headers, body }, { signal, bytesMax = Infinity }) {
  const stop = new AbortController();
  const cancelled = AbortSignal.any([owner.ending.signal, ...(signal ? [signal] : [])]);
  const uploadMs = (body instanceof Blob ? body.size : body?.length ?? 0) / UPLOAD_RATE_MIN;
  let timer = setTimeout(() => stop.abort(), SILENCE_MS + uploadMs);

  try {
    const response = await fetch(`../${target}`, {
      method,
      headers: {
        ...headers,
        'Balsa-Timeout-Ms': String(Math.round(DEADLINE_MS + uploadMs)),
        // With this header, a 401 has no challenge for which the browser would show its own prompt.
        'X-Requested-With': 'console',
        ...(owner.token && { Authorization: `Bearer ${owner.token}` }),
      },
      body,
      signal: AbortSignal.any([stop.signal, cancelled]),
      cache: 'no-store',
    });
    if (Number(response.headers.get('content-length')) > bytesMax) {
      stop.abort();
      return { response, text: null };
    }

    const progress = new TransformStream({
      transform(chunk, stream) {
        clearTimeout(timer);
        timer = setTimeout(() => stop.abort(), SILENCE_MS);
        stream.enqueue(chunk);
      },
    });
    return { response, text: await new Response(response.body?.pipeThrough(progress)).text() };
  } catch {
    cancelled.throwIfAborted();
    throw new RequestError(0);
  } finally {
    clearTimeout(timer);
  }
}

/** Explains why the user must sign in. @param {Session} owner @param {{ detail?: string, code?: string }} problem */
function rejection(owner, { detail = '', code }) {
  if (!owner.token && code !== 'credentials_invalid') return TOKEN_REQUIRED;

  let reason = 'This token was not accepted. It may be incomplete, revoked, or for another cluster.';
  if (detail.includes('without TLS')) reason = 'Tokens work only over https://. Replace this token, because it was sent unencrypted.';
  else if (detail.includes('issuer')) reason = `This token was not accepted: ${detail}.`;
  else if (detail.includes('expired')) reason = 'Your token has expired.';
  return owner.token ? reason : `${reason} If a proxy signs you in, reload the page.`;
}

/** Returns a target with the parameters that are not empty. @param {string} target @param {Record<string, string | number | boolean | undefined>} parameters */
export function withQuery(target, parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== '');
  if (given.length === 0) return target;

  const query = new URLSearchParams(given.map(([name, value]) => [name, String(value)]));
  return `${target}${target.includes('?') ? '&' : '?'}${query}`;
}

/** Returns a POST request with a JSON body. @param {string} target @param {object | string} json @returns {Request} */
export const post = (target, json) => ({ target, method: 'POST', headers: { 'Content-Type': 'application/json' }, body: typeof json === 'string' ? json : JSON.stringify(json) });

/** Returns whether a name is `.` or `..`, which browsers resolve in a path even if it is percent-encoded. @param {string} name */
export const isDots = name => name === '.' || name === '..';

/** Encodes the name of a key or lock for a path. A name with dot segments becomes one segment, so that no client resolves them. @param {string} name */
export const namePath = name => (name.split('/').some(isDots) ? encodeURIComponent(name) : path(name));

/** Parses a response about locks or leases. Lease IDs become strings, because they may need 64 bits. @param {string} json */
export const parseWithLeases = json => JSON.parse(json.replaceAll(/"lease":(\d+)/g, '"lease":"$1"'));

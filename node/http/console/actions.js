/**
 * The one way to write. An action is something that the user has asked for. Its notice shows the progress, and then the result.
 * An error or a partial result stays until the user dismisses it, also across views.
 */
import { html, useEffect, useRef } from './preact.js';
import { RequestError, send, withQuery } from './api.js';
import { prose, visible } from './format.js';
import { identify, redraw, session } from './session.js';

/** @typedef {import('./api.js').Request} Request */
/** @typedef {{ label: string, accept: () => void }} Offer */
/** The result of an action. `skipped` has a sentence for each part that was not done. @typedef {{ title: string, skipped?: string[], offer?: Offer }} Result */
/** @typedef {Result & { state: 'running' | 'done' | 'partial' | 'failed', detail?: string }} Notice */

/** How long to retry a write whose outcome is unknown, and one that was certainly not applied. */
const RETRY_UNKNOWN_MS = 60_000, RETRY_REJECTED_MS = 10_000;
const BACKOFF_MIN_MS = 300, BACKOFF_MAX_MS = 5_000;
/** How long a success stays on a visible page. */
const SUCCESS_MS = 12_000;

/** Sends the requests of one action. They all go to the cluster that the user saw, with the credentials of that user. */
export class Action {
  #owner;
  #notice;
  #cluster;
  #step;

  /** @param {import('./session.js').Session} owner @param {Notice} notice */
  constructor(owner, notice) {
    this.#owner = owner;
    this.#notice = notice;
    this.#cluster = owner.cluster;
    this.#step = ++owner.steps;
  }

  /** Whether the user has gone on to another action or dialog, which a late dialog of this action must not replace. */
  get isSuperseded() { return this.#step !== this.#owner.steps; }

  /** Says how far the action has come. The text also accompanies a later error. @param {string} title */
  progress(title) {
    this.#notice.skipped = [title];
    redraw();
  }

  /** Returns the body of a GET request. @param {string} target */
  text(target) {
    return this.#send({ target });
  }

  /** Sends a request that changes nothing, and parses the response. @param {Request} request @returns {Promise<any>} */
  async query(request) {
    return JSON.parse(await this.#send(request));
  }

  /** Sends a write, and returns the response's body. Retries with the same Idempotency-Key until the outcome is known. @param {Request} request @returns {Promise<string>} */
  async write(request) {
    this.#owner.lastRequest = request;
    redraw();

    const id = Array.from(crypto.getRandomValues(new Uint8Array(16)), byte => byte.toString(16).padStart(2, '0')).join('');
    const begunAt = Date.now();
    // An earlier attempt may have been applied, even if a later one reports `not_applied`.
    let isUnknown = false;
    for (let backoffMs = BACKOFF_MIN_MS; ; backoffMs = Math.min(2 * backoffMs, BACKOFF_MAX_MS)) {
      try {
        await this.#checkUser();
        const body = await this.#send({ ...request, headers: { ...request.headers, 'Idempotency-Key': id } });
        this.#notice.detail = '';
        return body;
      } catch (error) {
        if (!(error instanceof RequestError)) throw error;

        // A failed condition is recorded under the Idempotency-Key, so it is the outcome of all attempts.
        if (error.status === 412) throw error;

        const isTransient = error.isSilence || (error.status >= 500 && error.status !== 507);
        isUnknown ||= isTransient && error.outcome !== 'not_applied';
        if (!isTransient || Date.now() - begunAt > (isUnknown ? RETRY_UNKNOWN_MS : RETRY_REJECTED_MS)) {
          throw isUnknown ? new Error(`${sentence(error.message)} It is unknown whether this was applied, so check before you try again.`) : error;
        }

        this.#notice.detail = `${sentence(error.message)} Retrying.`;
        redraw();
        await new Promise(resolve => setTimeout(resolve, backoffMs));
      }
    }
  }

  /** Ends the session if a proxy has signed in another user since the page last asked. */
  async #checkUser() {
    if (this.#owner.token || ['anonymous', 'local'].includes(this.#owner.user ?? '')) return;

    identify(await this.query({ target: 'v1/whoami' }));
  }

  /** @param {Request} request */
  #send(request) {
    return send(this.#owner, { ...request, target: withQuery(request.target, { expected_cluster: this.#cluster }) });
  }
}

/**
 * Runs an action, and reports how it ends. An action without a result, such as a preview that opens a dialog, leaves no notice.
 * @param {string} title names the action, as in `Saving shop/color` @param {(action: Action) => Promise<Result | undefined>} work
 */
export async function perform(title, work) {
  const owner = session;
  /** @type {Notice} */
  const notice = { state: 'running', title: `${title} …` };
  // Whoever tries again has seen the error.
  const failure = `${title} failed.`;
  owner.notices = [...owner.notices.filter(other => other.title !== failure), notice];
  redraw();

  try {
    const result = await work(new Action(owner, notice));
    owner.notices = owner.notices.filter(other => other !== notice);
    if (result && owner === session) announce(result);
  } catch (error) {
    Object.assign(notice, { state: 'failed', title: failure, detail: sentence(/** @type {Error} */ (error).message) });
  }
  owner.actionsFinished++;
  redraw();
}

/** Shows a result. It replaces earlier successes, unless that would take an offer away for a mere remark. @param {Result} result */
export function announce(result) {
  session.notices = session.notices.filter(other => other.state !== 'done' || (other.offer && !result.offer));
  session.notices.push({ ...result, state: result.skipped?.length ? 'partial' : 'done' });
  redraw();
}

/** @param {string} text */
const sentence = text => text.replace(/^[a-z]/, letter => letter.toUpperCase()).replace(/[.?]?$/, end => end || '.');

export const Notices = () => html`<div class="toasts">${session.notices.map(notice => html`<${Toast} key=${notice} notice=${notice} />`)}</div>`;

/** @param {{ notice: Notice }} props */
function Toast({ notice }) {
  const { state, title, detail, skipped = [], offer } = notice;
  const box = useRef(/** @type {HTMLElement | null} */ (null));
  const dismiss = () => {
    session.notices = session.notices.filter(other => other !== notice);
    redraw();
  };

  useEffect(() => {
    box.current?.scrollIntoView({ block: 'nearest' });
    if (state !== 'done') return;

    let unseenMs = SUCCESS_MS;
    const timer = setInterval(() => {
      if (!document.hidden && !box.current?.matches(':hover, :focus-within')) unseenMs -= 1_000;
      if (unseenMs <= 0) dismiss();
    }, 1_000);
    return () => clearInterval(timer);
  }, [state]);

  return html`<div class=${`toast ${state}`} ref=${box} role=${state === 'failed' ? 'alert' : 'status'}>
    <div><b>${visible(title)}</b>${detail && html`<p>${prose(detail)}</p>`}${skipped.map(text => html`<p>${visible(text)}</p>`)}</div>
    ${offer && html`<button onClick=${() => { if (state === 'done') dismiss(); offer.accept(); }}>${offer.label}</button>`}
    ${state !== 'running' && html`<button aria-label="Dismiss" onClick=${dismiss}>×</button>`}</div>`;
}

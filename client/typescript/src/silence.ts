/**
 * Failure detection: tells a node that hangs or is cut off from one that is slow or distant.
 *
 * A late response proves nothing, and sending the call to a second node would double the load of a slow cluster. So the client
 * probes the node instead, and leaves it only if it does not respond with a leader while another node does.
 */

const PATIENCE_MIN_MS = 200;
const PATIENCE_MAX_MS = 3_000;
/** A probe needs up to this many round trips, for a new connection with TLS. */
const ROUND_TRIPS = 4;
/** A probe waits behind the request's own upload, so it starts only when even a link of this rate has sent the body. */
const SLOW_UPLOAD_BYTES_PER_MS = 16;

/** Returns whether an endpoint responds within a time as a node that can serve the client. */
type Probe = (endpoint: string, limitMs: number) => Promise<boolean>;

interface Node {
  /** How long a response may take before the node is probed, and how long the probe may take. */
  patienceMs: number;
  heardAt: number;
  /** The running check, which all calls to the node share. */
  check?: Promise<boolean> | undefined;
}

export class SilenceDetector {
  readonly #nodes: Map<string, Node>;
  readonly #probe: Probe;

  constructor(endpoints: string[], probe: Probe) {
    this.#nodes = new Map(endpoints.map(endpoint => [endpoint, { patienceMs: PATIENCE_MIN_MS, heardAt: -Infinity }]));
    this.#probe = probe;
  }

  /** Records a response from a node that has a leader. It has no time if the node was meant to hold the request. */
  heard(endpoint: string, responseMs?: number): void {
    const node = this.#nodes.get(endpoint)!;
    node.heardAt = performance.now();
    if (responseMs === undefined) return;

    // One slow response, as during an election, says little about the distance.
    node.patienceMs = Math.min(PATIENCE_MIN_MS + ROUND_TRIPS * responseMs, 2 * node.patienceMs, PATIENCE_MAX_MS);
  }

  /** Calls `leave` if a request that is now sent to an endpoint should go to another one. Returns a function that ends the watch. */
  watch(endpoint: string, bodyBytes: number, leave: () => void): () => void {
    if (this.#nodes.size < 2) return () => {};

    const node = this.#nodes.get(endpoint)!;
    const sentAt = performance.now();
    let isWatching = true;
    const check = async () => {
      const isQuiet = performance.now() - node.heardAt >= node.patienceMs;
      const isSilent = isQuiet && (await (node.check ??= this.#isSilent(endpoint).finally(() => (node.check = undefined))));
      if (!isWatching) return;

      // The pause grows, so that a slow node gets few probes.
      if (isSilent) leave();
      else timer = setTimeout(() => void check(), node.patienceMs + (performance.now() - sentAt) / 2);
    };
    let timer = setTimeout(() => void check(), node.patienceMs + bodyBytes / SLOW_UPLOAD_BYTES_PER_MS);

    return () => {
      isWatching = false;
      clearTimeout(timer);
    };
  }

  async #isSilent(endpoint: string): Promise<boolean> {
    const started = performance.now();
    if (await this.#responds(endpoint)) return false;

    for (const other of this.#nodes.keys())
      if (other !== endpoint && (await this.#responds(other))) return this.#nodes.get(endpoint)!.heardAt < started;
    return false;
  }

  async #responds(endpoint: string): Promise<boolean> {
    const node = this.#nodes.get(endpoint)!;
    const started = performance.now();
    const responds = await this.#probe(endpoint, node.patienceMs);
    const tookMs = performance.now() - started;

    // A node that has timed out may only be distant, so it gets more time until it has responded.
    if (responds) this.heard(endpoint, tookMs);
    else if (tookMs > node.patienceMs / 2) node.patienceMs = Math.min(2 * node.patienceMs, PATIENCE_MAX_MS);
    return responds;
  }
}

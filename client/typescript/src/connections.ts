/** The connection pools. They use `node:http`, because `fetch` takes no CA, and does not tell whether a request was sent. */

import * as http from 'node:http';
import * as https from 'node:https';
import type { Settings } from './settings.js';

/** A class of calls with its own queue and connections, so that no other class can delay it. */
export type Lane = 'ordinary' | 'renewal' | 'waiterRenewal' | 'upkeep' | 'lasting';

/** A failure to connect, which proves that the request was not sent. */
export class NotConnected extends Error {}

export interface Request {
  method: string;
  headers: Record<string, string>;
  body: string | Uint8Array | undefined;
  signal: AbortSignal;
}

/** Idle connections are closed before a node or a proxy would do so. */
const POOL = { keepAlive: true, maxFreeSockets: 64, timeout: 4_000 };

export class Connections {
  readonly #agents = new Map<Lane, http.Agent>();
  readonly #isEncrypted: boolean;
  #ca: string | undefined;

  constructor(private readonly settings: Settings) {
    this.#isEncrypted = settings.endpoints[0]!.startsWith('https:');
    this.#ca = settings.readCa();
  }

  /** Sends a request once, and waits for the head of the response. The signal also ends its body. */
  send(lane: Lane, url: string, { method, headers, body, signal }: Request): Promise<http.IncomingMessage> {
    const protocol = this.#isEncrypted ? https : http;
    const agent = this.#agents.get(lane) ?? new protocol.Agent(POOL);
    this.#agents.set(lane, agent);
    return new Promise((resolve, reject) => {
      if (signal.aborted) return reject(new NotConnected('aborted'));
      const request = protocol.request(url, { method, headers, agent, ca: this.#ca }, resolve);
      let isSent = false;
      let timer: NodeJS.Timeout | undefined;
      const send = () => {
        clearTimeout(timer);
        if (request.destroyed) return;
        isSent = true;
        request.end(body);
      };
      const fail = (error: Error) => {
        clearTimeout(timer);
        request.destroy();
        reject(isSent ? error : this.#notConnected(error));
      };
      request.on('error', fail).once('socket', socket => {
        if (!socket.connecting || request.destroyed) return send();
        // Shorter than an attempt, to leave time for the response.
        timer = setTimeout(() => fail(new Error('timed out')), Math.min(this.settings.timeoutMs / 6, 5_000));
        socket.once(this.#isEncrypted ? 'secureConnect' : 'connect', send);
      });
      signal.addEventListener('abort', () => fail(new Error('timed out')));
    });
  }

  close(): void {
    this.#agents.forEach(agent => agent.destroy());
  }

  #notConnected({ message, code = '' }: NodeJS.ErrnoException): NotConnected {
    if (!/CERT|SIGNATURE/.test(code)) return new NotConnected(message || code);
    try {
      this.#ca = this.settings.readCa(); // the cluster key may have been rotated
    } catch {
      // The file may be incomplete while it is replaced.
    }
    return new NotConnected(`${message}; set BALSA_CA to the file that \`balsa-node ca\` prints`);
  }
}

/** The connection pool. Node's global `fetch` cannot be given a CA, so this uses undici, which implements it. */

import { Agent, buildConnector } from 'undici';
import type { Settings } from './settings.js';

/** A failure to connect, which proves that the request was not sent. */
export class NotConnected extends Error {}

export function createAgent(settings: Settings): Agent {
  // Shorter than an attempt, so that a failure to connect can be told from a missing response.
  const connector = (ca: string | undefined) => buildConnector({ ca, timeout: Math.min(settings.timeoutMs / 6, 5_000) });
  let connect = connector(settings.readCa());
  const reloadCa = () => {
    try {
      connect = connector(settings.readCa());
    } catch {
      // The file may be incomplete while it is replaced.
    }
  };
  return new Agent({
    connect: (options, callback) => connect(options, (...[error, socket]) => {
      if (!error) return callback(null, socket);
      const code = (error as NodeJS.ErrnoException).code ?? '';
      const isUntrusted = /CERT|SIGNATURE/.test(code);
      if (isUntrusted) reloadCa(); // the cluster key may have been rotated
      const hint = isUntrusted ? '; set BALSA_CA to the file that `balsa-node ca` prints' : '';
      callback(new NotConnected((error.message || code) + hint), null);
    }),
  });
}

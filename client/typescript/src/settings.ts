/** The endpoints and credentials: from options, variables, a context of the command line tool, or a Pod's mounted secrets. */

import { existsSync, readFileSync, statSync } from 'node:fs';
import { homedir } from 'node:os';
import { join, resolve } from 'node:path';
import { SettingsError } from './errors.js';

const POD_SECRETS = '/var/run/secrets/balsa';
const TOKEN_REREAD_MS = 10_000;
const INHERITED = { 'balsa-fences': 'BALSA_FENCES', 'balsa-leased-keys': 'BALSA_LEASED_KEYS' };

/** Each setting defaults to its `BALSA_` variable, then to the context of the command line tool, and then to a Pod's secrets. */
export interface ConnectOptions {
  endpoints?: string | string[];
  context?: string;
  token?: string;
  tokenFile?: string;
  /** The CA certificates: a file name, or PEM text. */
  ca?: string;
  /** The limit for each call with all its retries. The default is 10 s, and no limit for the conflicts of `update`. */
  timeoutMs?: number;
}

interface Context {
  endpoints?: string;
  ca?: string;
  token_file?: string;
  cluster?: string;
}

export class Settings {
  readonly endpoints: string[];
  readonly expectedCluster: string | undefined;
  /** The endpoints that must show the expected cluster's ID before they get the token. */
  readonly unproven = new Set<string>();
  /** The headers that name the locks and keys of a parent command such as `balsa lock`. */
  readonly inherited: Record<string, string> = {};
  readonly timeoutMs: number;
  /** How long `update` retries after conflicts. Only a timeout that the caller has set limits that. */
  readonly updateTimeoutMs: number;
  readonly #ca: string | undefined;
  readonly #tokenFile: string | undefined;
  #token: string | undefined;
  #tokenReadAt = performance.now();

  constructor(options: ConnectOptions) {
    if (options.context === '' || options.endpoints?.length === 0)
      throw new SettingsError("the endpoints or the context's name is empty");
    this.timeoutMs = options.timeoutMs ?? 10_000;
    this.updateTimeoutMs = options.timeoutMs ?? Infinity;
    if (!(this.timeoutMs > 0 && this.timeoutMs <= 540_000))
      throw new SettingsError('timeoutMs must be above 0 and at most 540000');
    const name = options.context ?? variable('BALSA_CONTEXT');
    const given = options.endpoints ?? endpointsVariable(name);
    checkChoiceOfCluster(Boolean(name ?? given));
    const saved = name || !given ? readContext(name) : {};
    this.endpoints = urlsOf(given ?? saved.endpoints ?? 'http://127.0.0.1:3000');
    if (new Set(this.endpoints.map(url => url.split(':')[0])).size !== 1) {
      throw new SettingsError('give at least one endpoint, and let either all or none begin with https://');
    }
    const token = options.token || (options.tokenFile ? undefined : variable('BALSA_TOKEN'));
    let file = token ? undefined : options.tokenFile || variable('BALSA_TOKEN_FILE');
    this.expectedCluster = variable('BALSA_EXPECTED_CLUSTER') ?? saved.cluster;
    if (!token && !file && saved.token_file) {
      // A context's token is for its cluster only, so other endpoints than its own must show that they belong to it.
      const own = urlsOf(saved.endpoints ?? '');
      for (const url of this.endpoints) if (!own.includes(url)) this.unproven.add(url);
      if (!this.unproven.size || this.expectedCluster === saved.cluster) file = saved.token_file;
    }
    if (!token) file ??= podSecret('token');
    this.#tokenFile = file && resolve(file);
    this.#token = checkedToken(file ? readText(file, 'the token file') : token);
    if (file && !this.#token) throw new SettingsError('the token file is empty');
    this.#ca = options.ca || (variable('BALSA_CA') ?? saved.ca ?? podSecret('ca.crt'));
    for (const [header, variableName] of Object.entries(INHERITED)) {
      const value = variable(variableName);
      if (value) this.inherited[header] = value;
    }
  }

  /** Reads the CA certificates. Without any, Node's own are used. */
  readCa(): string | undefined {
    if (!this.#ca || !this.endpoints[0]?.startsWith('https:')) return undefined;
    const text = this.#ca.includes('-----BEGIN ') ? this.#ca : readText(this.#ca, 'the CA file');
    if (!text.includes('-----BEGIN CERTIFICATE'))
      throw new SettingsError('the CA file has no certificates; `balsa-node ca` prints them');
    return text;
  }

  token(): string | undefined {
    return performance.now() - this.#tokenReadAt > TOKEN_REREAD_MS ? this.rereadToken() : this.#token;
  }

  rereadToken(): string | undefined {
    this.#tokenReadAt = performance.now();
    try {
      if (this.#tokenFile && statSync(this.#tokenFile).isFile())
        this.#token = checkedToken(readText(this.#tokenFile, '')) ?? this.#token;
    } catch {
      // The file may be missing for a moment while it is replaced.
    }
    return this.#token;
  }
}

/** Returns whether a token may be sent: never without TLS to another machine. */
export const protectsTokens = (endpoint: string): boolean =>
  /^https:|^http:\/\/(localhost|127(\.\d+){3}|\[::1\])([:/]|$)/.test(endpoint);

/** Throws if a variable that was meant to choose the cluster is empty or misnamed, so that a default would apply. */
function checkChoiceOfCluster(isChosen: boolean): void {
  for (const name of ['BALSA_EXPECTED_CLUSTER', ...(isChosen ? [] : ['BALSA_ENDPOINTS', 'BALSA_CONTEXT'])])
    if (name in process.env && !variable(name)) throw new SettingsError(`${name} is set but empty; give it a value, or unset it`);
  for (const name of isChosen ? [] : ['ENDPOINT', 'ADDR', 'ADDRESS', 'HOST', 'SERVER', 'URL', 'URLS'])
    if (variable(`BALSA_${name}`)) throw new SettingsError(`BALSA_${name} has no effect; set BALSA_ENDPOINTS instead`);
}

/** Ignores the endpoints that a parent command such as `balsa lock` has set, if another context than the parent's is named. */
function endpointsVariable(context: string | undefined): string | undefined {
  const endpoints = variable('BALSA_ENDPOINTS');
  const [parentsContext, parentsEndpoints] = (process.env.BALSA_PARENT_CONNECTION ?? '').split(' ');
  return endpoints === parentsEndpoints && (context ?? parentsContext) !== parentsContext ? undefined : endpoints;
}

const urlsOf = (list: string | readonly string[]): string[] => [...new Set((String(list).match(/[^\s,;"']+/g) ?? []).map(urlOf))];

function urlOf(endpoint: string): string {
  const hasScheme = endpoint.includes('://');
  const text = hasScheme ? endpoint : `http://${endpoint}`;
  const url = URL.canParse(text) ? new URL(text) : undefined;
  if (!url || !['http:', 'https:'].includes(url.protocol) || url.username || url.password || url.search) {
    throw new SettingsError('an endpoint is invalid; use the form http://HOST:PORT');
  }
  if (!hasScheme && !/:\d+(\/|$)/.test(endpoint)) url.port = '3000';
  return url.origin + url.pathname.replace(/\/+$/, '');
}

/** Returns the context with this name, or else the current one, if any. */
function readContext(named: string | undefined): Context {
  const file =
    variable('BALSA_CONTEXTS_FILE') ?? join(variable('XDG_CONFIG_HOME') ?? join(homedir(), '.config'), 'balsa', 'contexts.json');
  let saved: { current?: string; contexts?: Record<string, Context> };
  try {
    saved = { ...(JSON.parse((existsSync(file) && readText(file, file)) || '{}') as object) };
  } catch (error) {
    throw error instanceof SyntaxError ? new SettingsError(`cannot read ${file}: ${error.message}`) : error;
  }
  const name = named ?? saved.current;
  const context = name ? new Map(Object.entries(saved.contexts ?? {})).get(name) : {};
  if (!context) throw new SettingsError(`there is no context "${name}" in ${file}`);
  return context;
}

const unquoted = (text: string): string => text.trim().replace(/^["']+|["']+$/g, '');
const variable = (name: string): string | undefined => unquoted(process.env[name] ?? '') || undefined;
const podSecret = (name: string): string | undefined => [join(POD_SECRETS, name)].find(file => existsSync(file));

/** Reads UTF-8, with or without a byte order mark. The error omits the path, which may be a misplaced secret. */
function readText(file: string, what: string): string {
  try {
    return new TextDecoder('utf-8', { fatal: true }).decode(readFileSync(file)).trim();
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    const cause = code === 'ERR_ENCODING_INVALID_ENCODED_DATA' ? 'it is not UTF-8; save it in that encoding' : code;
    throw new SettingsError(`cannot read ${what}: ${cause}`);
  }
}

function checkedToken(text = ''): string | undefined {
  const token = unquoted(text).replace(/^bearer\s+/i, '');
  if (!/^[!-~]*$/.test(token)) throw new SettingsError('the token has spaces, several lines, or characters outside ASCII');
  return token || undefined;
}

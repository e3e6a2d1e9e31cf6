/// <reference lib="es2022" preserve="true" />
/// <reference lib="esnext.disposable" preserve="true" />

/** The TypeScript client for Balsa, with failover and exactly-once writes. Start with `connect`. */

export { Client, connect } from './client.js';
export type {
  CallOptions,
  CountOptions,
  FenceOptions,
  HoldOptions,
  IncrementOptions,
  KeysOptions,
  LeaseOptions,
  LockOptions,
  PutOptions,
  RangeOptions,
  ReadOptions,
  WatchOptions,
  WriteOptions,
} from './client.js';
export {
  BalsaError,
  ClusterChanged,
  Compacted,
  Conflict,
  Denied,
  LeaseLost,
  LockBusy,
  LockLost,
  NotApplied,
  OutcomeUnknown,
  SettingsError,
  Unavailable,
} from './errors.js';
export type { Item } from './items.js';
export type { Lease } from './leases.js';
export type { Holder, Lock } from './locks.js';
export type { ChangesOptions, Mirror, MirrorOptions } from './mirror.js';
export type { Keys, Range } from './ranges.js';
export type { Registration } from './registration.js';
export type { Snapshot } from './snapshot.js';
export type { ConnectOptions } from './settings.js';
export { Txn } from './txn.js';
export type { TxnResult } from './txn.js';
export type { Change, Watch } from './watch.js';

/**
 * An offline-first client of crdtsync's HTTP API.
 *
 *   open, client, bucket   the public API
 *   binding                keeps them working inside the proxies of a framework
 *   values/                the JSON form of values
 *   storage/               the storage interface and its implementations
 *   tabs/                  one storage and one connection for several tabs
 *   state/                 what is stored, the outbox, and what a read returns
 *   sync/                  the leading tab's work: change feed, uploads, login, retries
 */

export type { Batch } from "./batch.js";
export type { Bucket } from "./bucket.js";
export type { Client, WaitOptions } from "./client.js";
export { CrdtsyncError, type Problem } from "./errors.js";
export type { Unsubscribe } from "./listeners.js";
export type { Live } from "./live.js";
export { open } from "./open.js";
export type { Options, Scope, TokenSource } from "./options.js";
export type { Operation } from "./state/entries.js";
export type { Entry } from "./state/view.js";
export type { RejectedWrite, Status, UnsentWrite } from "./status.js";
export { indexedDbStorage } from "./storage/indexeddb.js";
export { memoryStorage } from "./storage/memory.js";
export type { Changes, Contents, OpenStorage, Storage } from "./storage/storage.js";
export { DateTime, Decimal, type Fields, Float, type Tag, Tagged, type Value } from "./values/types.js";
export type { Target } from "./writer.js";

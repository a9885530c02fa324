/** What is stored. An entry's key is a JSON array that starts with its kind. Times are milliseconds since 1970. */

import type { Problem } from "../errors.js";
import type { Scope } from "../options.js";
import type { Value } from "../values/types.js";

export const FORMAT = 1;

export type EntryKey =
  | [kind: "device"]
  | [kind: "leader"]
  | [kind: "subscription", id: string]
  | [kind: "object", subscription: string, key: string, type: string]
  | [kind: "write", id: string];

export function entryKey(...key: EntryKey): string {
  return JSON.stringify(key);
}

export type Device = {
  readonly format: number;
  /** Nodes recognize a repeated write by this id and the write's `seq`. */
  readonly id: string;
  /** The `seq` and the time of the latest write. */
  readonly seq: number;
  readonly time: number;
  /** The nodes' clock minus the device's. No write is sent while it is unknown. */
  readonly offset: number | null;
};

export type Subscription = Scope & {
  readonly id: string;
  /** Where the feed resumes, or null before the first copy is complete. */
  readonly position: string | null;
  /** The copy includes this device's writes up to this `seq`, or the first copy will. */
  readonly applied: number;
  /** When the copy was last known to be current, by the device's clock. */
  readonly syncedAt: number | null;
  readonly withdrawn: boolean;
};

/** An object as the feed sent it. */
export type StoredObject = {
  readonly key: string;
  readonly type: string;
  readonly value: Value;
  /** The value includes this device's writes up to this `seq`. */
  readonly applied: number;
  readonly time_ms?: number;
  readonly parts?: readonly Part[];
  readonly deleted?: boolean;
  readonly omitted?: boolean;
};

/** A counter, set or ledger within an object. */
export type Part = { readonly field: readonly string[]; readonly type: string; readonly counted_ms?: number };

export type Operation = {
  readonly op:
    | "map.update"
    | "lwwregister.set"
    | "delete"
    | "pncounter.add"
    | "orset.add"
    | "orset.discard"
    | "ledger.post"
    | "ledger.count";
  readonly key: string;
  readonly field: readonly string[];
  readonly value?: Value;
  /** The key came from the cluster, so the operation must not revive it if it has been deleted long since. */
  readonly existed?: true;
};

/**
 * A write is `pending` until a node answers. An `applied` one is kept, because a node that is restored from a backup
 * needs it again. So is a `superseded` one, which lost to a newer edit and no longer shows. Either is `lost` from the
 * moment that a node is known to lack it until a node answers again.
 */
export type Outcome =
  | { readonly state: "pending" }
  | {
      readonly state: "applied" | "superseded";
      readonly answeredAt: number;
      readonly lost?: boolean;
      /** The application has dealt with the superseded write. */
      readonly dismissed?: boolean;
    }
  | { readonly state: "rejected"; readonly error: Problem };

export type Write = {
  readonly id: string;
  readonly bucket: string;
  readonly seq: number;
  /** By the nodes' clock. */
  readonly time: number;
  /** The operations as they are sent. Parsing and writing them again would turn 1.0 into 1. */
  readonly json: string;
  readonly operations: readonly Operation[];
  /** The fields that they set and that had a value already, each as a key followed by field names. */
  readonly edits?: readonly (readonly string[])[];
  readonly outcome: Outcome;
};

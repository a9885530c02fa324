import type { Problem } from "./errors.js";
import type { Scope } from "./options.js";
import type { Operation, Write } from "./state/entries.js";
import type { Replica } from "./state/replica.js";
import type { Leadership } from "./tabs/leadership.js";

export type UnsentWrite = {
  readonly id: string;
  readonly bucket: string;
  /** When it was made: milliseconds since 1970, by the nodes' clock. */
  readonly time: number;
  readonly operations: readonly Operation[];
};

/** A write that a node refused, or that could not be sent because access was withdrawn. It has been undone. */
export type RejectedWrite = UnsentWrite & { readonly error: Problem };

export type Status = {
  /** Whether a node is answering. */
  readonly online: boolean;
  /** The number of writes, of all tabs, that no node has answered yet, or that a node has turned out to lack. */
  readonly pending: number;
  /** Whether every subscription has caught up with the node and is following it. */
  readonly current: boolean;
  /** When that was last known, by `Date.now()`. Null until the first copy is complete. */
  readonly syncedAt: number | null;
  /** What keeps the client from syncing. It keeps trying. */
  readonly error: Problem | null;
  readonly subscriptions: readonly Scope[];
  /** The subscriptions that the user may not read. Their data has been dropped. */
  readonly withdrawn: readonly Scope[];
  /** They stay, also across restarts, until they are dismissed. */
  readonly rejected: readonly RejectedWrite[];
  /** The writes that lost to a newer edit or deletion. They stay until they are dismissed, for 30 days at most. */
  readonly superseded: readonly UnsentWrite[];
  /** Whether this tab holds the connection. */
  readonly leader: boolean;
  /** True after `close()`, and after `logout()` in any tab. */
  readonly closed: boolean;
};

export function statusOf(replica: Replica, leadership: Leadership): Status {
  const { online, caughtUp, error } = leadership.connection;
  const subscriptions = [...replica.subscriptions.values()];
  const readable = subscriptions.filter((subscription) => !subscription.withdrawn);
  const times = readable.map((subscription) => subscription.syncedAt);
  return {
    online,
    pending: replica.writes.unsent().length,
    current: online && readable.every((subscription) => caughtUp.includes(subscription.id)),
    syncedAt: times.length > 0 && times.every((time) => time !== null) ? Math.min(...times) : null,
    error: leadership.claimError ?? error,
    subscriptions: subscriptions.map(scopeOnly),
    withdrawn: subscriptions.filter((subscription) => subscription.withdrawn).map(scopeOnly),
    rejected: replica.writes
      .all()
      .flatMap((write) => ("error" in write.outcome ? [{ ...unsentOf(write), error: write.outcome.error }] : [])),
    superseded: replica.writes.superseded().map(unsentOf),
    leader: leadership.leads,
    closed: replica.closed || replica.loggedOut,
  };
}

/** Returns the milliseconds since the copy was last known to be current: 0 while it is, Infinity if it never was. */
export function stalenessOf({ current, syncedAt }: Status): number {
  if (current) return 0;
  return syncedAt === null ? Number.POSITIVE_INFINITY : Math.max(Date.now() - syncedAt, 1);
}

export function unsentOf({ id, bucket, time, operations }: Write): UnsentWrite {
  return { id, bucket, time, operations };
}

function scopeOnly({ bucket, prefix }: Scope): Scope {
  return { bucket, prefix };
}

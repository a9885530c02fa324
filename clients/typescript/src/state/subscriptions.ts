/** Adds and removes subscriptions, and drops their data when access is withdrawn. */

import { CrdtsyncError } from "../errors.js";
import { randomId } from "../ids.js";
import type { Scope } from "../options.js";
import { byteLength } from "../values/text.js";
import { Draft } from "./draft.js";
import type { Operation, Subscription } from "./entries.js";
import type { Replica } from "./replica.js";

const SUBSCRIPTIONS_MAX = 64; // of one feed
const NO_COPY = { position: null, applied: 0, syncedAt: null };

/** Fills in the defaults. Throws InvalidKey for what would make a node refuse the whole feed or upload. */
export function scopeOf({ bucket = "default", prefix = "" }: Partial<Scope>): Scope {
  return { bucket: checkedName("bucket", bucket, 1, 64), prefix: checkedName("prefix", prefix, 0, 255) };
}

function checkedName(what: string, name: string, least: number, most: number): string {
  if (typeof name === "string" && !name.includes("\0") && !/\p{Surrogate}/u.test(name)) {
    const bytes = byteLength(name);
    if (least <= bytes && bytes <= most) return name;
  }
  const hint = `Give text of ${least} to ${most} bytes of UTF-8, without NUL.`;
  throw new CrdtsyncError("InvalidKey", `The ${what} ${JSON.stringify(name)} is invalid.`, hint);
}

export function subscribe(replica: Replica, scope: Scope): Promise<void> {
  return replica.transact(() => {
    if (find(replica, scope)) return new Draft();
    if (replica.subscriptions.size >= SUBSCRIPTIONS_MAX) {
      const message = `There are ${SUBSCRIPTIONS_MAX} subscriptions already.`;
      throw new CrdtsyncError("TooManySubscriptions", message, "Unsubscribe from one, or use a shorter prefix.");
    }
    // Without a copy under them, the kept writes would show as records that are incomplete or deleted by now.
    const answered = replica.writes
      .all()
      .filter((write) => write.bucket === scope.bucket && "answeredAt" in write.outcome);
    const applied = answered[answered.length - 1]?.seq ?? 0;
    return new Draft().setSubscription({ ...scope, ...NO_COPY, applied, id: randomId(), withdrawn: false });
  });
}

export function unsubscribe(replica: Replica, scope: Scope): Promise<void> {
  return replica.transact(() => {
    const subscription = find(replica, scope);
    if (!subscription) return new Draft();
    return new Draft().deleteSubscription(subscription).deleteObjects(subscription, replica.copyOf(subscription).all());
  });
}

/** Drops a subscription's data and delivered writes. The subscription stays, so the data returns if access does. */
export function withdraw(replica: Replica, subscription: Subscription, draft: Draft): void {
  dropDelivered(replica, subscription, draft);
  if (subscription.withdrawn) return;
  draft.deleteObjects(subscription, replica.copyOf(subscription).all());
  draft.setSubscription({ ...subscription, ...NO_COPY, withdrawn: true });
}

/** Drops the delivered writes that touch a key of the scope, apart from the keys that are still `readable`. */
export function dropDelivered(replica: Replica, scope: Scope, draft: Draft, readable?: ReadonlySet<string>): void {
  const hidden = ({ key }: Operation) => key.startsWith(scope.prefix) && !readable?.has(key);
  for (const write of replica.writes.delivered()) {
    if (write.bucket === scope.bucket && write.operations.some(hidden)) draft.deleteWrite(write);
  }
}

/** Drops all data, including the delivered writes. */
export function withdrawAll(replica: Replica): Draft {
  const draft = new Draft();
  for (const subscription of replica.subscriptions.values()) withdraw(replica, subscription, draft);
  for (const write of replica.writes.delivered()) draft.deleteWrite(write);
  return draft;
}

function find(replica: Replica, { bucket, prefix }: Scope): Subscription | undefined {
  return [...replica.subscriptions.values()].find((each) => each.bucket === bucket && each.prefix === prefix);
}

/** What the application reads: the stored objects, under those of this device's writes that they do not include yet. */

import type { Value } from "../values/types.js";
import type { Operation, StoredObject, Subscription, Write } from "./entries.js";
import { type Effect, Movements } from "./movements.js";
import { overlay, removes, typeOf } from "./overlay.js";
import type { Replica } from "./replica.js";

export type Entry<T = Value> = { readonly key: string; readonly value: T };

/** An operation of the write `seq`. */
type Step = Effect & { readonly seq: number };

export class View {
  private readonly subscriptions: Subscription[];

  constructor(
    private readonly replica: Replica,
    private readonly bucket: string,
  ) {
    // Where subscriptions overlap, a complete copy is preferred, and then the wider one.
    const incomplete = (subscription: Subscription) => Number(subscription.position === null);
    this.subscriptions = [...replica.subscriptions.values()]
      .filter((subscription) => subscription.bucket === bucket && !subscription.withdrawn)
      .sort((a, b) => incomplete(a) - incomplete(b) || a.prefix.length - b.prefix.length);
  }

  /** Of a key with several types, returns the record, or else the first type by name. */
  get(key: string): Value | undefined {
    const objects = this.objects(key);
    const steps = this.steps(key);
    const written = steps.map(({ operation }) => typeOf(operation));
    const types = [...objects.map((object) => object.type), ...written].filter((type) => type !== undefined).sort();
    for (const type of new Set(types.includes("map") ? ["map", ...types] : types)) {
      const object = objects.find((each) => each.type === type);
      const value = predicted(type, object, steps);
      if (value !== undefined) return value;
    }
    return undefined;
  }

  list(prefix: string): Entry[] {
    return this.keys(prefix).flatMap((key) => {
      const value = this.get(key);
      return value === undefined ? [] : [{ key, value }];
    });
  }

  omitted(): string[] {
    return this.keys("").filter((key) => this.objects(key).some((object) => object.omitted));
  }

  objects(key: string): readonly StoredObject[] {
    const subscription = this.subscriptionOf(key);
    return subscription ? this.replica.copyOf(subscription).at(key) : [];
  }

  /** Returns whether the key came from the cluster, and this device has not removed it since. */
  cameFromCluster(key: string): boolean {
    const removed = this.steps(key).some(({ operation }) => removes(operation));
    return !removed && this.objects(key).some((object) => !object.deleted);
  }

  /** Returns the fields that operations set and that have a value, except in keys from which they also delete. */
  editedBy(operations: readonly Operation[]): string[][] {
    const deleting = new Set(operations.filter(({ op }) => op === "delete").map(({ key }) => key));
    return operations.flatMap(({ op, key, field, value }) => {
      if (deleting.has(key) || (op !== "map.update" && (op !== "lwwregister.set" || field.length === 0))) return [];
      const paths = op === "map.update" ? Object.keys(value ?? {}).map((name) => [...field, name]) : [field];
      const record = this.get(key);
      return paths.filter((path) => path.reduce(fieldOf, record) !== undefined).map((path) => [key, ...path]);
    });
  }

  /**
   * Returns this device's operations on the key that the copy may lack. An answered write shows until the feed has
   * delivered its effect; otherwise the value would jump back in between.
   */
  private steps(key: string): Step[] {
    const subscription = this.subscriptionOf(key);
    if (!subscription) return [];
    const writes = this.replica.writes.at(this.bucket, key).filter(hasEffect);
    const shows = ({ seq }: { seq: number }) => seq > subscription.applied;
    return writes.some(shows) ? stepsOf(key, writes).filter(shows) : [];
  }

  private keys(prefix: string): string[] {
    const stored = this.subscriptions.flatMap((subscription) => [...this.replica.copyOf(subscription).keys()]);
    const keys = [...stored, ...this.replica.writes.keys(this.bucket)].filter((key) => key.startsWith(prefix));
    return [...new Set(keys)].sort();
  }

  private subscriptionOf(key: string): Subscription | undefined {
    return this.subscriptions.find((subscription) => key.startsWith(subscription.prefix));
  }
}

function hasEffect({ outcome }: Write): boolean {
  return outcome.state === "pending" || outcome.state === "applied";
}

function stepsOf(key: string, writes: readonly Write[]): Step[] {
  const movements = new Movements();
  return writes.flatMap(({ operations, seq, time }) =>
    operations.filter((each) => each.key === key).map((each) => ({ ...movements.effectOf(each, time), seq })),
  );
}

function predicted(type: string, object: StoredObject | undefined, steps: readonly Step[]): Value | undefined {
  if (object?.omitted) return undefined;
  let value = object?.deleted ? undefined : object?.value;
  for (const { operation, seq, time } of steps) {
    if (seq > (object?.applied ?? 0) && (typeOf(operation) ?? type) === type) {
      value = overlay(value, operation, time, object?.parts);
    }
  }
  return value;
}

function fieldOf(record: Value | undefined, name: string): Value | undefined {
  const has = typeof record === "object" && record !== null && Object.hasOwn(record, name);
  return has ? (record as Record<string, Value>)[name] : undefined;
}

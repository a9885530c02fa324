import { Batch } from "./batch.js";
import { bindMembers } from "./binding.js";
import type { Unsubscribe } from "./listeners.js";
import { type Live, live, reuseEntries, reuseValue } from "./live.js";
import type { Operation } from "./state/entries.js";
import type { Outbox } from "./state/outbox.js";
import type { Replica } from "./state/replica.js";
import { scopeOf, subscribe, unsubscribe } from "./state/subscriptions.js";
import { type Entry, View } from "./state/view.js";
import type { Value } from "./values/types.js";
import { Writer } from "./writer.js";

/**
 * The local copy of a bucket. Reads never use the network, and see only subscribed keys; `T` is not checked.
 *
 * A write shows at once. Its promise resolves to its id once it is stored on the device. If the promise rejects, the
 * write has been undone and will not be sent.
 */
export class Bucket extends Writer<Promise<string>> {
  readonly #replica: Replica;
  readonly #outbox: Outbox;

  /** Use `client.bucket(name)`. */
  constructor(
    readonly name: string,
    replica: Replica,
    outbox: Outbox,
  ) {
    super();
    bindMembers(this);
    this.#replica = replica;
    this.#outbox = outbox;
  }

  /** Keeps the keys that start with `prefix` on the device, for all tabs, until `unsubscribe`. */
  async subscribe(prefix = ""): Promise<void> {
    await subscribe(this.#replica, scopeOf({ bucket: this.name, prefix }));
  }

  /** Ends a subscription and deletes its data from the device. Unsent writes are still sent. */
  async unsubscribe(prefix = ""): Promise<void> {
    await unsubscribe(this.#replica, { bucket: this.name, prefix });
  }

  get<T = Value>(key: string): T | undefined {
    return this.#view().get(key) as T | undefined;
  }

  /** Returns the keys that start with `prefix`, in order, with their values. */
  list<T = Value>(prefix = ""): readonly Entry<T>[] {
    return this.#view().list(prefix) as Entry<T>[];
  }

  /** Returns the keys whose values are too large for a node to send. `get` and `list` do not show them. */
  omitted(): string[] {
    return this.#view().omitted();
  }

  live<T = Value>(key: string): Live<T | undefined> {
    return live(this.#replica, () => this.get<T>(key), reuseValue);
  }

  liveList<T = Value>(prefix = ""): Live<readonly Entry<T>[]> {
    return live(this.#replica, () => this.list<T>(prefix), reuseEntries);
  }

  /** Calls `listener` now, and after each change of the key. */
  watch<T = Value>(key: string, listener: (value: T | undefined) => void): Unsubscribe {
    return this.live<T>(key).subscribe(listener);
  }

  /** Calls `listener` now, and after each change under `prefix`. */
  watchList<T = Value>(prefix: string, listener: (entries: readonly Entry<T>[]) => void): Unsubscribe {
    return this.liveList<T>(prefix).subscribe(listener);
  }

  /** Makes one write of up to 100 operations, which a node applies or refuses together. */
  async batch(fill: (batch: Batch) => void): Promise<string> {
    return this.#outbox.add(this.name, Batch.collect(this.#view(), fill));
  }

  /** @internal */
  write(build: () => Operation): Promise<string> {
    return this.batch((batch) => batch.write(build));
  }

  #view(): View {
    return new View(this.#replica, this.name);
  }
}

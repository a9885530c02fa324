import { bindMembers } from "./binding.js";
import { Bucket } from "./bucket.js";
import { CrdtsyncError } from "./errors.js";
import { Listeners, type Unsubscribe } from "./listeners.js";
import { type Live, live, reuseValue } from "./live.js";
import type { Settings } from "./options.js";
import { Draft } from "./state/draft.js";
import { Outbox } from "./state/outbox.js";
import type { Replica } from "./state/replica.js";
import { scopeOf } from "./state/subscriptions.js";
import { type RejectedWrite, type Status, stalenessOf, statusOf, type UnsentWrite, unsentOf } from "./status.js";
import { Leader } from "./sync/leader.js";
import type { Channel } from "./tabs/channel.js";
import { Leadership } from "./tabs/leadership.js";
import { followPage } from "./tabs/page.js";

export type WaitOptions = { signal?: AbortSignal };

/** One user's data on this device, and its connection to the cluster. */
export class Client {
  readonly liveStatus: Live<Status>;
  readonly #replica: Replica;
  readonly #channel: Channel;
  readonly #outbox: Outbox;
  readonly #leadership: Leadership;
  readonly #leavePage: Unsubscribe;
  readonly #buckets = new Map<string, Bucket>();
  #closing: Promise<void> | undefined;

  /** Use `open(options)`. */
  constructor(replica: Replica, channel: Channel, settings: Settings) {
    bindMembers(this);
    this.#replica = replica;
    this.#channel = channel;
    this.#outbox = new Outbox(replica, settings.outboxMax);
    this.#leadership = new Leadership(replica, channel, (tab, signal, report) =>
      new Leader(replica, settings, tab, signal, report).start(),
    );
    this.liveStatus = live(replica, () => statusOf(replica, this.#leadership), reuseValue);
    this.#leavePage = followPage(this.#leadership);
    replica.changes.add(() => {
      if (replica.loggedOut && !replica.closed) this.close().catch(() => {});
    });
    void this.#leadership.claim();
  }

  bucket(name = "default"): Bucket {
    const bucket = this.#buckets.get(name) ?? new Bucket(scopeOf({ bucket: name }).bucket, this.#replica, this.#outbox);
    this.#buckets.set(name, bucket);
    return bucket;
  }

  get status(): Status {
    return this.liveStatus.get();
  }

  get online(): boolean {
    return this.status.online;
  }

  get pending(): number {
    return this.status.pending;
  }

  /** Milliseconds since the copy was last known to be current: 0 while it is, Infinity if it never was. */
  get staleness(): number {
    return stalenessOf(this.status);
  }

  /** Calls `listener` now, and after each change of the status. */
  watchStatus(listener: (status: Status) => void): Unsubscribe {
    return this.liveStatus.subscribe(listener);
  }

  /** Returns the writes that no node has answered yet, or that a node has turned out to lack, oldest first. */
  unsent(): UnsentWrite[] {
    return this.#replica.writes.unsent().map(unsentOf);
  }

  /** Calls `listener` once for each rejected write that has not been dismissed, now and later. */
  onRejected(listener: (write: RejectedWrite) => void): Unsubscribe {
    return this.#onEach(({ rejected }) => rejected, listener);
  }

  /** As `onRejected`, for the writes that had no effect because of a newer edit or deletion. */
  onSuperseded(listener: (write: UnsentWrite) => void): Unsubscribe {
    return this.#onEach(({ superseded }) => superseded, listener);
  }

  /** Takes a rejected or superseded write off its list, once the application has dealt with it. */
  dismiss(id: string): Promise<void> {
    return this.#replica.transact(() => {
      const write = this.#replica.writes.get(id);
      if (write?.outcome.state === "superseded") return new Draft().markWrite(write, { dismissed: true });
      return write?.outcome.state === "rejected" ? new Draft().deleteWrite(write) : new Draft();
    });
  }

  /** Resolves once every write made so far has been applied or rejected. Offline, that takes until `signal` aborts. */
  flush({ signal }: WaitOptions = {}): Promise<void> {
    const { writes } = this.#replica;
    const waiting = new Set(writes.unsent().map(({ id }) => id));
    return this.#until(() => !writes.unsent().some(({ id }) => waiting.has(id)), signal);
  }

  /** Resolves once no write is pending and every subscription is current. */
  synced({ signal }: WaitOptions = {}): Promise<void> {
    return this.#until(() => {
      const { pending, current, subscriptions } = this.status;
      return pending === 0 && (current || subscriptions.length === 0);
    }, signal);
  }

  /** Asks for a token and connects again now, instead of after the current pause. */
  reconnect(): void {
    this.#leadership.reconnect();
  }

  /** Deletes the user's data from the device, and closes the client in every tab. Throws UnsentWrites unless forced. */
  async logout({ force = false }: { force?: boolean } = {}): Promise<void> {
    await this.#replica.wipe(() => {
      const { pending, rejected } = this.status;
      if (force || pending + rejected.length === 0) return;
      const message = `Logging out would discard ${pending} unsent and ${rejected.length} rejected writes.`;
      const hint = "Wait for flush() and dismiss the rejected writes, or pass { force: true }.";
      throw new CrdtsyncError("UnsentWrites", message, hint);
    });
    await this.close();
  }

  /** Ends this tab's use of the storage and the network. The data and the unsent writes stay on the device. */
  close(): Promise<void> {
    if (!this.#closing) {
      this.#leavePage();
      this.#leadership.stop();
      this.#closing = this.#replica.close().finally(() => this.#channel.close());
      this.#replica.notify();
    }
    return this.#closing;
  }

  #onEach<T extends UnsentWrite>(select: (status: Status) => readonly T[], listener: (write: T) => void): Unsubscribe {
    const listeners = new Listeners<T>(); // if it throws for one write, it still gets the others
    listeners.add(listener);
    let told = new Set<string>();
    return this.watchStatus((status) => {
      const fresh = select(status).filter(({ id }) => !told.has(id));
      told = new Set(select(status).map(({ id }) => id));
      for (const write of fresh) listeners.emit(write);
    });
  }

  async #until(done: () => boolean, signal: AbortSignal | undefined): Promise<void> {
    for (;;) {
      this.#replica.checkOpen();
      if (done()) return;
      if (signal?.aborted) throw signal.reason ?? new CrdtsyncError("AbortError", "The wait was aborted.");
      await this.#replica.changes.next(Number.POSITIVE_INFINITY, signal);
    }
  }
}

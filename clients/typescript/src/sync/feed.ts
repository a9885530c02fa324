/** Keeps one change feed open for all subscriptions, and opens it again whenever it ends or they change. */

import { problemOf } from "../errors.js";
import { Listeners } from "../listeners.js";
import type { Settings } from "../options.js";
import type { Replica } from "../state/replica.js";
import { withdrawAll } from "../state/subscriptions.js";
import { type Connection, DISCONNECTED } from "../tabs/channel.js";
import { Backoff, sleep } from "./backoff.js";
import { readEvents } from "./events.js";
import type { Exchange } from "./exchange.js";
import { isNamed, NodeError, unreachable } from "./failures.js";
import type { Nodes } from "./nodes.js";
import { Patience } from "./patience.js";
import { deliveredIds, Receiver } from "./receiver.js";

const HEARTBEAT_SECONDS_MAX = 300;
// Without streaming, a whole copy arrives as one step. Only of the first one does the client know beforehand.
const FIRST_COPY_TIMEOUT = 300_000;
const POLL_TIMEOUT_MAX = 1_200_000;
const CROWDED_POLL = 5000; // between requests for changes while no node has room for a stream

export class Feed {
  connection = DISCONNECTED;
  readonly changes = new Listeners();
  /** How far the node has applied this device's writes to a bucket. */
  readonly receipts = new Listeners<{ bucket: string; applied: number }>();
  private readonly backoff: Backoff;
  /** For subscriptions that a working stream lacks. A withdrawn one may stay so for good, so these pauses grow longer. */
  private readonly partialBackoff: Backoff;
  private readonly interruptions = new Listeners();
  private readonly patience = new Patience();
  private stream = new AbortController();
  /** How often nodes have had no room for a stream since the last one. */
  private turnedAway = 0;

  constructor(
    private readonly replica: Replica,
    private readonly nodes: Nodes,
    private readonly settings: Settings,
    private readonly tab: string,
  ) {
    this.backoff = new Backoff(settings.urls.length, settings.retryMax);
    this.partialBackoff = new Backoff(settings.urls.length, settings.retryMax * 20);
  }

  async run(signal: AbortSignal): Promise<void> {
    let subscribed = this.subscribed();
    const unsubscribe = this.replica.changes.add(() => {
      if (subscribed === this.subscribed()) return;
      subscribed = this.subscribed();
      this.reopen();
    });
    signal.addEventListener("abort", () => this.reopen());
    while (!signal.aborted) {
      this.stream = new AbortController();
      await this.attempt(this.stream.signal, signal);
    }
    unsubscribe();
  }

  /** Ends the stream at once; nothing more of it is stored. */
  reopen(): void {
    this.stream.abort();
    this.interruptions.emit();
  }

  private subscribed(): string {
    return [...this.replica.subscriptions.keys()].join();
  }

  private async attempt(stream: AbortSignal, term: AbortSignal): Promise<void> {
    if (this.replica.subscriptions.size === 0) {
      this.report(DISCONNECTED);
      return sleep(Number.POSITIVE_INFINITY, stream);
    }
    try {
      await this.nodes.attempt(stream, (exchange) => this.connect(exchange, stream));
      await sleep(this.pause(), stream);
    } catch (error) {
      if (stream.aborted) return;
      if (!(error instanceof PartlyServed)) {
        const reported = await this.dropDataIfWithdrawn(error);
        this.report({ ...DISCONNECTED, error: problemOf(reported) });
      } else if (this.connection.caughtUp.length > 0) await sleep(this.pause(), stream);
      if (!stream.aborted) await this.backoff.wait(error, term, this.interruptions);
    }
  }

  /** Returns the milliseconds between two requests that succeed. */
  private pause(): number {
    const { poll, retryMax } = this.settings;
    return poll || (this.turnedAway > 0 ? Math.min(CROWDED_POLL, retryMax) : 0);
  }

  /** Follows a stream, or asks for the changes once if that is the setting, or no node has room for a stream. */
  private async connect(exchange: Exchange, signal: AbortSignal): Promise<void> {
    const { poll, timeout, urls } = this.settings;
    if (poll === 0) {
      try {
        return await this.follow(exchange, signal, true);
      } catch (error) {
        const noRoom = error instanceof NodeError && error.status === 503 && error.name === "ServerBusy";
        if (!noRoom || ++this.turnedAway < urls.length) throw error;
      }
    }
    const copying = [...this.replica.subscriptions.values()].some((each) => each.position === null && !each.withdrawn);
    const least = copying ? Math.max(FIRST_COPY_TIMEOUT, timeout) : timeout;
    await this.patience.allow(exchange, least, POLL_TIMEOUT_MAX, () => this.follow(exchange, signal, false));
  }

  private async follow(exchange: Exchange, signal: AbortSignal, streams: boolean): Promise<void> {
    const { timeout } = this.settings;
    const asked = [...this.replica.subscriptions.values()];
    const body = JSON.stringify({
      device: this.replica.device.id,
      heartbeat: Math.min(timeout / 3000, HEARTBEAT_SECONDS_MAX),
      subscriptions: asked.map(({ id, bucket, prefix, position }) => ({ id, bucket, prefix, position })),
      ...(!streams && { follow: false }),
    });
    const delivered = deliveredIds(this.replica);
    const response = await exchange.request("sync/feed", body);
    if (streams) this.turnedAway = 0;
    const receiver = new Receiver(this.replica, this.tab, signal, exchange.sentAt, delivered, (bucket, applied) =>
      this.receipts.emit({ bucket, applied }),
    );
    const settled = () => receiver.caughtUp.size + receiver.ended.size === asked.length;
    let retryAt: number | undefined;
    await readEvents(exchange, response, async (events) => {
      await receiver.receive(events);
      if (streams || settled()) this.reportProgress(receiver);
      if (!settled()) return;
      if (receiver.caughtUp.size > 0) this.backoff.reset();
      if (receiver.ended.size === 0) return this.partialBackoff.reset();
      retryAt ??= Date.now() + this.partialBackoff.next();
      if (Date.now() >= retryAt) throw new PartlyServed(receiver);
    });
    if (!settled() || (streams && receiver.ended.size === 0)) throw unreachable(exchange.url, "the stream ended.");
    if (receiver.ended.size > 0) throw new PartlyServed(receiver);
  }

  private reportProgress({ greeted, caughtUp, ended }: Receiver): void {
    const [error] = ended.values();
    if (greeted) this.report({ online: true, caughtUp: [...caughtUp], error: error ? problemOf(error) : null });
  }

  private report(connection: Connection): void {
    if (JSON.stringify(connection) === JSON.stringify(this.connection)) return;
    this.connection = connection;
    this.changes.emit();
  }

  /** Returns the error to report. Only the node's own word counts: a proxy's 403 must not destroy the copy. */
  private async dropDataIfWithdrawn(error: unknown): Promise<unknown> {
    const deniedInStream = error instanceof NodeError && error.status === 0 && error.name === "Denied";
    try {
      if (isNamed(error, "AccessWithdrawn") || deniedInStream)
        await this.replica.transact(() => withdrawAll(this.replica));
      return error;
    } catch (storageError) {
      return storageError;
    }
  }
}

/** Ends a stream in order to ask again for the subscriptions that it lacks: with a new token, or at another node. */
class PartlyServed extends NodeError {
  constructor({ ended }: Receiver) {
    const errors = [...ended.values()];
    const elsewhere = errors.find((error) => error.status !== 403);
    super(elsewhere ? problemOf(elsewhere) : { ...problemOf(errors[0]), name: "AccessWithdrawn" });
  }
}

/** Stores the events of one response of the change feed. Those of one chunk share a commit. */

import { CrdtsyncError, type Problem } from "../errors.js";
import { Draft } from "../state/draft.js";
import type { Subscription } from "../state/entries.js";
import type { Replica } from "../state/replica.js";
import { dropDelivered, withdraw } from "../state/subscriptions.js";
import { parse } from "../values/parse.js";
import { recordClock } from "./clock.js";
import { Download, type Page } from "./download.js";
import type { ServerEvent } from "./events.js";
import { NodeError } from "./failures.js";

type Ended = { readonly id: string; readonly status: number; readonly error: Problem };

export class Receiver {
  /** Whether the node has sent its first heartbeat. */
  greeted = false;
  readonly caughtUp = new Set<string>();
  /** The subscriptions that the node does not serve on this stream. */
  readonly ended = new Map<string, NodeError>();
  private readonly downloads = new Map<string, Download>();
  private heartbeat = false;

  constructor(
    private readonly replica: Replica,
    private readonly tab: string,
    private readonly signal: AbortSignal,
    private readonly sentAt: number,
    /** The ids of the writes that had been delivered when the request was sent. */
    private delivered: ReadonlySet<string>,
    private readonly onApplied: (bucket: string, applied: number) => void,
  ) {}

  /** Throws NodeError if the stream ends with a failure, after storing what came before it. */
  async receive(events: readonly ServerEvent[]): Promise<void> {
    let failure: NodeError | undefined;
    for (const { name, data } of events) {
      if (name === "heartbeat") await this.beat(JSON.parse(data).now_ms);
      if (name === "reset") this.reset(JSON.parse(data));
      if (name === "page") this.page(parse(data) as Page);
      if (name === "ended") this.end(JSON.parse(data));
      if (name === "failure") failure = new NodeError(JSON.parse(data).error);
    }
    await this.store();
    if (failure) throw failure;
  }

  private async beat(nodeTime: number): Promise<void> {
    if (!this.greeted) await recordClock(this.replica, this.sentAt, nodeTime, Date.now());
    this.greeted = true;
    this.heartbeat = true;
  }

  private reset({ id, reason }: { id: string; reason: string }): void {
    if (reason === "behind" && this.caughtUp.has(id)) this.delivered = deliveredIds(this.replica);
    this.downloads.set(id, new Download(reason));
    this.caughtUp.delete(id);
  }

  private page(page: Page): void {
    const download = this.downloads.get(page.id) ?? new Download(null);
    this.downloads.set(page.id, download);
    download.add(page);
  }

  private end({ id, status, error }: Ended): void {
    this.ended.set(id, new NodeError(error, status));
    this.downloads.delete(id);
    this.caughtUp.delete(id);
  }

  private async store(): Promise<void> {
    const complete = new Map([...this.downloads].filter(([, download]) => download.complete));
    await this.replica.transact(() => this.draft(complete));
    this.heartbeat = false;
    for (const [id, { applied }] of complete) {
      this.downloads.delete(id);
      const subscription = this.replica.subscriptions.get(id);
      if (!subscription || applied === null) continue;
      this.caughtUp.add(id);
      this.onApplied(subscription.bucket, applied);
    }
  }

  private draft(complete: ReadonlyMap<string, Download>): Draft {
    // Pages that another stream has overtaken would overwrite newer values, or bring withdrawn data back.
    if (this.signal.aborted || this.replica.leader !== this.tab) {
      throw new CrdtsyncError("StorageFailed", "This tab no longer holds the connection.");
    }
    const draft = new Draft();
    for (const subscription of this.replica.subscriptions.values()) {
      const { id } = subscription;
      const download = complete.get(id);
      if (download) this.storeDownload(subscription, download, draft);
      else if (this.ended.get(id)?.status === 403) withdraw(this.replica, subscription, draft);
      else if (this.heartbeat && this.caughtUp.has(id))
        draft.setSubscription({ ...subscription, syncedAt: Date.now() });
    }
    return draft;
  }

  private storeDownload(subscription: Subscription, download: Download, draft: Draft): void {
    download.store(subscription, this.replica.copyOf(subscription), draft);
    if (download.reset === "access") dropDelivered(this.replica, subscription, draft, download.keys());
    if (download.applied === null || this.caughtUp.has(subscription.id)) return;
    // The page may be older than an answer that came after the request, so only earlier writes are known to be missing.
    for (const write of this.replica.writes.delivered()) {
      const missing = write.bucket === subscription.bucket && write.seq > download.applied;
      if (missing && this.delivered.has(write.id)) draft.markWrite(write, { lost: true });
    }
  }
}

export function deliveredIds(replica: Replica): Set<string> {
  return new Set(replica.writes.delivered().map(({ id }) => id));
}

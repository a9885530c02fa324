/** The leading tab's work: one feed, and an uploader for each bucket, so that no bucket holds up another. */

import { type Problem, problemOf } from "../errors.js";
import type { Settings } from "../options.js";
import { Draft } from "../state/draft.js";
import type { Replica } from "../state/replica.js";
import { withdrawAll } from "../state/subscriptions.js";
import { NOT_YET_STORED } from "../state/writes.js";
import type { Connection } from "../tabs/channel.js";
import { isNamed } from "./failures.js";
import { Feed } from "./feed.js";
import { Nodes } from "./nodes.js";
import { Uploader } from "./uploader.js";

// How long answered writes are kept for a node that loses them. Nodes remember a device for longer.
const KEPT_WRITES_MAX = 10_000;
const KEPT_AGE_MAX = 30 * 24 * 3600 * 1000;

export class Leader {
  private readonly nodes: Nodes;
  private readonly feed: Feed;
  private readonly uploaders = new Map<string, Uploader>();
  private uploadSucceeded = false;

  constructor(
    private readonly replica: Replica,
    private readonly settings: Settings,
    tab: string,
    private readonly signal: AbortSignal,
    private readonly report: (connection: Connection) => void,
  ) {
    this.nodes = new Nodes(settings, () => this.forgetOldWrites());
    this.feed = new Feed(replica, this.nodes, settings, tab);
  }

  start(): void {
    this.feed.changes.add(() => this.feedChanged());
    this.feed.receipts.add(({ bucket, applied }) => this.uploaders.get(bucket)?.heard(applied));
    const unsubscribe = this.replica.changes.add(() => this.startUploaders());
    this.signal.addEventListener("abort", unsubscribe);
    this.startUploaders();
    void this.feed.run(this.signal);
  }

  private startUploaders(): void {
    for (const { bucket } of this.replica.writes.all()) {
      if (this.uploaders.has(bucket)) continue;
      const uploader = new Uploader(this.replica, this.nodes, this.settings, bucket);
      this.uploaders.set(bucket, uploader);
      uploader.attempts.add((error) => this.uploaded(error));
      void uploader.run(this.signal);
    }
  }

  private feedChanged(): void {
    const { online, error } = this.feed.connection;
    if (online || error?.name === "AccessWithdrawn") {
      for (const uploader of this.uploaders.values()) uploader.retry.emit();
    }
    this.reportConnection();
  }

  private uploaded(error: unknown): void {
    this.uploadSucceeded = error === undefined;
    this.reportConnection();
    // If that cannot be stored, the writes stay pending, and their next upload leads here again.
    if (isNamed(error, "AccessWithdrawn")) this.handBackWrites(problemOf(error)).catch(() => {});
  }

  private reportConnection(): void {
    const { online, caughtUp, error } = this.feed.connection;
    this.report({
      online: this.replica.subscriptions.size > 0 ? online : this.uploadSucceeded,
      caughtUp,
      error: error ?? [...this.uploaders.values()].find((uploader) => uploader.error)?.error ?? null,
    });
  }

  private handBackWrites(error: Problem): Promise<void> {
    const stored = this.replica.transact(() => {
      const draft = withdrawAll(this.replica);
      for (const write of this.replica.writes.unsent()) {
        if (write.seq !== NOT_YET_STORED) draft.setWrite({ ...write, outcome: { state: "rejected", error } });
      }
      return draft;
    });
    this.feed.reopen();
    return stored;
  }

  private forgetOldWrites(): Promise<void> {
    return this.replica.transact(() => {
      const oldest = Date.now() + (this.replica.device.offset ?? 0) - KEPT_AGE_MAX;
      const answered = this.replica.writes.delivered();
      const draft = new Draft();
      answered.forEach((write, index) => {
        const tooOld = "answeredAt" in write.outcome && write.outcome.answeredAt < oldest;
        if (tooOld || index < answered.length - KEPT_WRITES_MAX) draft.deleteWrite(write);
      });
      return draft;
    });
  }
}

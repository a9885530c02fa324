/** Sends the writes of one bucket in order, until a node has answered for each. A node recognizes a repeated write. */

import { CrdtsyncError, type Problem, problemOf } from "../errors.js";
import { Listeners } from "../listeners.js";
import type { Settings } from "../options.js";
import { Draft } from "../state/draft.js";
import type { Outcome, Write } from "../state/entries.js";
import type { Replica } from "../state/replica.js";
import { isUnsent, NOT_YET_STORED } from "../state/writes.js";
import { byteLength } from "../values/text.js";
import { Backoff } from "./backoff.js";
import { recordClock } from "./clock.js";
import type { Exchange } from "./exchange.js";
import { isNamed, NodeError } from "./failures.js";
import type { Nodes } from "./nodes.js";
import { Patience } from "./patience.js";

/** For a write of up to this age in ms, a node knows by itself which fields have been deleted since. */
const DELETIONS_KNOWN = 3_600_000;
const BATCH_WRITES_MAX = 500;
const BATCH_LENGTH_MAX = 256 * 1024; // characters, each of up to three bytes
const BYTES_PER_MILLISECOND_MIN = 2; // a node does not wait for a slower body

type Answer = {
  readonly applied: number;
  readonly now_ms: number;
  readonly outcomes: readonly (
    | { readonly seq: number; readonly status: "applied" | "superseded" }
    | { readonly seq: number; readonly status: "refused"; readonly error: Problem }
  )[];
};

/** `previous` is the `seq` of the kept write before these. A node that lacks it applies nothing. */
type Batch = { readonly previous: number; readonly writes: readonly Write[] };

export class Uploader {
  /** The error of each attempt, or undefined for a success. */
  readonly attempts = new Listeners<unknown>();
  /** Ends the pause after a failure. */
  readonly retry = new Listeners();
  private readonly backoff: Backoff;
  private readonly patience = new Patience();
  private readonly work = new Listeners();
  /** The node lacks the writes after this `seq`, even those that were answered before. */
  private applied = Number.POSITIVE_INFINITY;
  private batchMax = BATCH_WRITES_MAX;
  private failure: Problem | null = null;

  constructor(
    private readonly replica: Replica,
    private readonly nodes: Nodes,
    settings: Settings,
    private readonly bucket: string,
  ) {
    this.backoff = new Backoff(settings.urls.length, settings.retryMax);
  }

  /** Why writes are waiting. */
  get error(): Problem | null {
    return this.failure && this.nextBatch().writes.length > 0 ? this.failure : null;
  }

  async run(signal: AbortSignal): Promise<void> {
    const unsubscribe = this.replica.changes.add(() => this.work.emit());
    while (!signal.aborted) {
      if (this.nextBatch().writes.length > 0) await this.attempt(signal);
      else await this.work.next(Number.POSITIVE_INFINITY, signal);
    }
    unsubscribe();
  }

  /** Takes note of how far a node has applied this device's writes. After a failover or restore, that goes back. */
  heard(applied: number): void {
    this.applied = Math.min(this.applied, applied);
    this.work.emit();
  }

  private async attempt(signal: AbortSignal): Promise<void> {
    try {
      await this.nodes.attempt(signal, (exchange) => this.upload(exchange));
      this.backoff.reset();
      this.failure = null;
      this.attempts.emit(undefined);
    } catch (error) {
      if (signal.aborted) return;
      this.failure = problemOf(error);
      this.attempts.emit(error);
      await this.backoff.wait(error, signal, this.retry);
    }
  }

  private nextBatch(): Batch {
    const kept = this.replica.writes
      .all()
      .filter(({ bucket, seq, outcome }) => bucket === this.bucket && seq !== NOT_YET_STORED && !("error" in outcome));
    const first = kept.findIndex((write) => isUnsent(write) || write.seq > this.applied);
    const writes: Write[] = [];
    let length = 0;
    for (const write of first < 0 ? [] : kept.slice(first, first + this.batchMax)) {
      length += write.json.length;
      if (length > BATCH_LENGTH_MAX && writes.length > 0) break;
      writes.push(write);
    }
    return { previous: kept[first - 1]?.seq ?? 0, writes };
  }

  private async upload(exchange: Exchange): Promise<void> {
    if (this.replica.device.offset === null) await this.send(exchange, { previous: 0, writes: [] });
    const batch = this.nextBatch();
    if (batch.writes.length === 0) return;
    let answer: Answer;
    try {
      answer = await this.sendPatiently(exchange, batch);
    } catch (error) {
      const tooLarge = error instanceof NodeError && error.status === 413;
      // A slow link may get a smaller batch through in time.
      const tooSlow = isNamed(error, "Unreachable") || (error instanceof NodeError && error.status === 408);
      if (tooLarge || tooSlow) this.batchMax = Math.ceil(batch.writes.length / 2);
      if (!tooLarge) throw error;
      if (batch.writes.length === 1) await this.rejectAsTooLarge(batch, error);
      return;
    }
    await this.replica.transact(() => this.answered(batch, answer));
    this.applied = answer.applied;
    this.batchMax = Math.min(this.batchMax * 2, BATCH_WRITES_MAX);
    if (answer.outcomes.length === 0 && answer.applied >= batch.previous) {
      throw new CrdtsyncError("Unavailable", `${exchange.url} took none of the writes.`, "The client keeps trying.");
    }
  }

  /** A single write cannot be split, so it gets more time instead. */
  private sendPatiently(exchange: Exchange, batch: Batch): Promise<Answer> {
    const [write, second] = batch.writes;
    const extra = write && !second ? Math.ceil(byteLength(write.json) / BYTES_PER_MILLISECOND_MIN) : 0;
    return this.patience.allow(exchange, exchange.timeout, exchange.timeout + extra, () => this.send(exchange, batch));
  }

  private async send(exchange: Exchange, { previous, writes }: Batch): Promise<Answer> {
    const answered = (writes[0]?.seq ?? 1) - 1;
    const head = JSON.stringify({ device: this.replica.device.id, bucket: this.bucket, previous, answered });
    const recent = Date.now() + (this.replica.device.offset ?? 0) - DELETIONS_KNOWN;
    const items = writes.map(({ seq, time, json, edits }) => {
      const write = JSON.stringify({ seq, time_ms: time, edits: time < recent ? edits : undefined });
      return `${write.slice(0, -1)},"operations":${json}}`;
    });
    const response = await exchange.request("sync/upload", `${head.slice(0, -1)},"writes":[${items}]}`);
    const answer: Answer = await exchange.step(() => response.json());
    if (!Number.isFinite(answer?.applied) || !Number.isFinite(answer.now_ms) || !Array.isArray(answer.outcomes)) {
      throw new CrdtsyncError("Unreachable", `${exchange.url} does not answer like a node.`, "Check the address.");
    }
    await recordClock(this.replica, exchange.sentAt, answer.now_ms, Date.now());
    return answer;
  }

  private answered(batch: Batch, answer: Answer): Draft {
    const draft = new Draft();
    for (const write of this.replica.writes.delivered()) {
      if (write.bucket === this.bucket && write.seq > answer.applied) draft.markWrite(write, { lost: true });
    }
    const ids = new Map(batch.writes.map(({ seq, id }) => [seq, id]));
    for (const each of answer.outcomes) {
      const write = this.replica.writes.get(ids.get(each.seq) ?? "");
      if (!write || write.outcome.state === "rejected") continue;
      if (each.status === "refused") {
        const { name, message, hint } = each.error;
        draft.setWrite({ ...write, outcome: { state: "rejected", error: { name, message, hint } } });
      } else if (write.outcome.state === "pending") {
        draft.setWrite({ ...write, outcome: { state: each.status, answeredAt: answer.now_ms } });
      } else if (isUnsent(write)) {
        draft.markWrite(write, { lost: false });
      }
    }
    // A date in the future, from a clock that was wrong for a while, need not hold for later writes once all are in.
    const { device } = this.replica;
    const allAnswered = this.replica.writes.pending().every(({ seq }) => ids.has(seq) && seq <= answer.applied);
    return allAnswered && device.time > answer.now_ms ? draft.setDevice({ ...device, time: answer.now_ms }) : draft;
  }

  private rejectAsTooLarge({ writes }: Batch, { message }: NodeError): Promise<void> {
    const error = { name: "ValueTooLarge", message, hint: "Split it into several writes." };
    const outcome: Outcome = { state: "rejected", error };
    return this.replica.transact(() =>
      writes.reduce((draft, write) => draft.setWrite({ ...write, outcome }), new Draft()),
    );
  }
}

/** Accepts writes. Each shows at once, and gets its number and its date in the commit that stores it. */

import { CrdtsyncError } from "../errors.js";
import { randomId } from "../ids.js";
import { parse } from "../values/parse.js";
import { byteLength } from "../values/text.js";
import { Draft } from "./draft.js";
import type { Operation, Write } from "./entries.js";
import type { Replica } from "./replica.js";
import { View } from "./view.js";
import { NOT_YET_STORED } from "./writes.js";

const WRITE_BYTES_MAX = 4 * 1024 * 1024 - 1024; // a node takes a request of 4 MiB, which also names the write

/** A write that waits for its commit. `madeAt` is by the device's clock. */
type Staged = { readonly write: Write; readonly madeAt: number };

export class Outbox {
  /** The writes that will share the next commit. */
  private group: { staged: Staged[]; stored: Promise<void> } | undefined;

  constructor(
    private readonly replica: Replica,
    private readonly sizeMax: number,
  ) {}

  /** Stores a write, whose operations are in `json`, and returns its id. If that fails, the write is undone. */
  async add(bucket: string, json: string): Promise<string> {
    this.replica.checkOpen();
    this.checkRoom(json);
    const madeAt = Date.now();
    const operations = parse(json) as Operation[];
    const edits = new View(this.replica, bucket).editedBy(operations);
    const write: Write = {
      id: randomId(),
      bucket,
      seq: NOT_YET_STORED,
      time: madeAt + (this.replica.device.offset ?? 0),
      json,
      operations,
      ...(edits.length > 0 && { edits }),
      outcome: { state: "pending" },
    };
    const { staged, stored } = this.openGroup();
    staged.push({ write, madeAt });
    this.replica.writes.set(write);
    this.replica.notify();
    await stored;
    return write.id;
  }

  private checkRoom(json: string): void {
    if (byteLength(json) > WRITE_BYTES_MAX) {
      throw new CrdtsyncError("ValueTooLarge", "A write is larger than 4 MiB.", "Split it into several writes.");
    }
    const { writes } = this.replica;
    if (writes.pending().length + writes.rejected().length >= this.sizeMax) {
      const hint = "Connect to a node, dismiss the rejected writes, or raise `outboxMax`.";
      throw new CrdtsyncError("OutboxFull", `${this.sizeMax} writes are unsent or rejected.`, hint);
    }
  }

  private openGroup(): { staged: Staged[]; stored: Promise<void> } {
    if (this.group) return this.group;
    const staged: Staged[] = [];
    const seal = () => {
      if (this.group?.staged === staged) this.group = undefined;
    };
    const commit = this.replica.transact(() => {
      seal();
      return this.numbered(staged);
    });
    const stored = commit.catch((error: unknown) => {
      seal();
      for (const { write } of staged) this.replica.writes.delete(write.id);
      this.replica.notify();
      throw error;
    });
    this.group = { staged, stored };
    return this.group;
  }

  private numbered(staged: readonly Staged[]): Draft {
    const { device } = this.replica;
    const draft = new Draft();
    let { seq, time } = device;
    for (const { write, madeAt } of staged) {
      seq += 1;
      time = Math.max(time, madeAt + (device.offset ?? 0), this.latestSeen(write) + 1);
      draft.setWrite({ ...write, seq, time });
    }
    return draft.setDevice({ ...device, seq, time });
  }

  /** A write must be dated after the edits and counts that the user was looking at, or it would lose to them. */
  private latestSeen({ bucket, operations }: Write): number {
    const view = new View(this.replica, bucket);
    const objects = operations.flatMap(({ key }) => view.objects(key));
    const counts = objects.flatMap((object) => object.parts ?? []).map((part) => part.counted_ms ?? 0);
    return [...counts, ...objects.map((object) => object.time_ms ?? 0)].reduce((a, b) => Math.max(a, b), 0);
  }
}

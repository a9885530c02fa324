import type { Write } from "./entries.js";

/** This device's writes, in order and by key. A write that is still being stored has an infinite `seq`. */
export class Writes {
  private readonly byId = new Map<string, Write>();
  private readonly byKey = new Map<string, Map<string, Set<string>>>(); // bucket, key, ids
  private sorted: readonly Write[] | undefined;

  get(id: string): Write | undefined {
    return this.byId.get(id);
  }

  all(): readonly Write[] {
    this.sorted ??= inOrder([...this.byId.values()]);
    return this.sorted;
  }

  pending(): Write[] {
    return this.all().filter((write) => write.outcome.state === "pending");
  }

  unsent(): Write[] {
    return this.all().filter(isUnsent);
  }

  /** Returns the answered writes that no node is known to lack. They are kept in case one does. */
  delivered(): Write[] {
    return this.all().filter((write) => "answeredAt" in write.outcome && !isUnsent(write));
  }

  /** Returns those that the application has not dismissed. */
  superseded(): Write[] {
    return this.all().filter(({ outcome }) => outcome.state === "superseded" && !outcome.dismissed);
  }

  rejected(): Write[] {
    return this.all().filter((write) => write.outcome.state === "rejected");
  }

  keys(bucket: string): Iterable<string> {
    return this.byKey.get(bucket)?.keys() ?? [];
  }

  at(bucket: string, key: string): Write[] {
    const ids = this.byKey.get(bucket)?.get(key) ?? [];
    return inOrder(Array.from(ids, (id) => this.byId.get(id) as Write));
  }

  set(write: Write): void {
    this.sorted = undefined;
    this.byId.set(write.id, write);
    const keys = this.byKey.get(write.bucket) ?? new Map<string, Set<string>>();
    this.byKey.set(write.bucket, keys);
    for (const { key } of write.operations) keys.set(key, (keys.get(key) ?? new Set<string>()).add(write.id));
  }

  delete(id: string): void {
    const write = this.byId.get(id);
    if (!write) return;
    this.sorted = undefined;
    this.byId.delete(id);
    const keys = this.byKey.get(write.bucket);
    for (const { key } of write.operations) {
      keys?.get(key)?.delete(id);
      if (keys?.get(key)?.size === 0) keys.delete(key);
    }
  }
}

export const NOT_YET_STORED = Number.POSITIVE_INFINITY;

/** Returns whether a write waits for a node: for its first answer, or because a node has lost it. */
export function isUnsent({ outcome }: Write): boolean {
  return outcome.state === "pending" || ("answeredAt" in outcome && outcome.lost === true);
}

function inOrder(writes: Write[]): Write[] {
  return writes.sort((a, b) => (a.seq === b.seq ? 0 : a.seq - b.seq));
}

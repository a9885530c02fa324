import { CrdtsyncError } from "./errors.js";
import type { Operation } from "./state/entries.js";
import { removes } from "./state/overlay.js";
import type { View } from "./state/view.js";
import { stringify } from "./values/stringify.js";
import { Writer } from "./writer.js";

const OPERATIONS_MAX = 100;

/** Operations that are applied together or not at all. */
export class Batch extends Writer<void> {
  private readonly operations: string[] = [];
  private readonly removedKeys = new Set<string>();
  private sealed = false;

  /** It gets a function and not the view, so that a proxy around the batch reaches nothing of the client. */
  private constructor(private readonly cameFromCluster: (key: string) => boolean) {
    super();
  }

  /** @internal Returns the operations that `fill` adds, as JSON. */
  static collect(view: View, fill: (batch: Batch) => void): string {
    const batch = new Batch((key) => view.cameFromCluster(key));
    const result: unknown = fill(batch);
    batch.sealed = true;
    if (result instanceof Promise) throw misuse("The function of a batch is async.", "Await before the batch.");
    if (batch.operations.length === 0) throw misuse("The batch is empty.", "Call a method of its argument.");
    return `[${batch.operations}]`;
  }

  /** @internal */
  write(build: () => Operation): void {
    if (this.sealed) throw misuse("The batch has already ended.", "Use it only inside its function.");
    if (this.operations.length === OPERATIONS_MAX) {
      throw new CrdtsyncError("BatchTooLarge", `A batch has more than ${OPERATIONS_MAX} operations.`, "Split it.");
    }
    const operation = build();
    const existed = !this.removedKeys.has(operation.key) && this.cameFromCluster(operation.key);
    this.operations.push(stringify(existed ? { ...operation, existed } : operation));
    if (removes(operation)) this.removedKeys.add(operation.key);
  }
}

function misuse(message: string, hint: string): CrdtsyncError {
  return new CrdtsyncError("BatchMisuse", message, hint);
}

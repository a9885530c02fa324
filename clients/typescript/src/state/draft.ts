import { stringify } from "../values/stringify.js";
import { type Device, entryKey, type StoredObject, type Subscription, type Write } from "./entries.js";

/** The changes of one transaction, as the storage takes them. */
export class Draft {
  readonly changes = new Map<string, string | null>();

  setDevice(device: Device): this {
    return this.set(entryKey("device"), JSON.stringify(device));
  }

  setLeader(tab: string): this {
    return this.set(entryKey("leader"), JSON.stringify(tab));
  }

  setSubscription(subscription: Subscription): this {
    return this.set(entryKey("subscription", subscription.id), JSON.stringify(subscription));
  }

  deleteSubscription({ id }: Subscription): this {
    return this.set(entryKey("subscription", id), null);
  }

  setObject({ id }: Subscription, object: StoredObject): this {
    return this.set(entryKey("object", id, object.key, object.type), stringify(object));
  }

  deleteObjects({ id }: Subscription, objects: Iterable<StoredObject>): this {
    for (const { key, type } of objects) this.set(entryKey("object", id, key, type), null);
    return this;
  }

  setWrite(write: Write): this {
    return this.set(entryKey("write", write.id), JSON.stringify({ ...write, operations: undefined }));
  }

  /** Changes the flags of an answered write. */
  markWrite(write: Write, flags: { lost?: boolean; dismissed?: boolean }): this {
    return "answeredAt" in write.outcome ? this.setWrite({ ...write, outcome: { ...write.outcome, ...flags } }) : this;
  }

  deleteWrite({ id }: Write): this {
    return this.set(entryKey("write", id), null);
  }

  private set(key: string, text: string | null): this {
    this.changes.set(key, text);
    return this;
  }
}

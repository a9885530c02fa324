import type { Copy } from "../state/copy.js";
import type { Draft } from "../state/draft.js";
import type { StoredObject, Subscription } from "../state/entries.js";

export type Page = {
  readonly id: string;
  readonly objects: readonly StoredObject[];
  /** Null until a full copy is complete. */
  readonly position: string | null;
  /** Not null if the subscription has caught up with the node. */
  readonly applied: number | null;
};

/** The pages of one subscription that are not stored yet. A full copy replaces the old one only once it is complete. */
export class Download {
  private readonly objects: StoredObject[] = [];
  private position: string | null = null;
  applied: number | null = null;

  /** `reset` is the node's reason for a full copy, or null if the pages are changes. */
  constructor(readonly reset: string | null) {}

  get complete(): boolean {
    return this.position !== null;
  }

  keys(): Set<string> {
    return new Set(this.objects.map(({ key }) => key));
  }

  add(page: Page): void {
    for (const object of page.objects) this.objects.push(object);
    this.position = page.position ?? this.position;
    this.applied = page.applied ?? this.applied;
  }

  store(subscription: Subscription, copy: Copy, draft: Draft): void {
    const applied = this.applied ?? subscription.applied;
    // A deleted object is kept while it says more than the subscription about which writes have been applied.
    const obsolete = (object: StoredObject) => object.deleted === true && object.applied <= applied;
    draft.deleteObjects(subscription, this.reset !== null ? copy.all() : copy.deleted().filter(obsolete));
    for (const object of this.objects) {
      if (obsolete(object)) draft.deleteObjects(subscription, [object]);
      else draft.setObject(subscription, object);
    }
    const syncedAt = this.applied === null ? subscription.syncedAt : Date.now();
    draft.setSubscription({ ...subscription, position: this.position, applied, syncedAt, withdrawn: false });
  }
}

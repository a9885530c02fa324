// What the lists of conflicts and of dead letters share.

import { get } from "../api.js";
import { h } from "../dom.js";
import { count } from "../format.js";
import { href } from "../router.js";
import { field, notice, select } from "../ui.js";

/** The fields of a form that filters by text, table and system. */
export async function queueFilters(bucket) {
  const [entities, systems] = await Promise.all([get("hub/entities", { bucket }), get("hub/systems", { bucket })]);
  const names = ({ items }) => new Map([["", ""], ...items.map((each) => [each.name, each.own_name ?? each.name])]);
  return [field("search", "Search"), select("entity", "Table", names(entities)), select("system", "System", names(systems))];
}

const QUEUES = {
  conflicts: { size: "open_conflicts", noun: "open conflict", command: "conflicts", scope: "Of the partitions, this list has only the open conflicts about whole flows." },
  "dead-letters": { size: "dead_letters", noun: "dead letter", command: "dlq", scope: "This list leaves out the partitions." },
};

/** A list covers one bucket. Resolves to a notice of what waits in the hub's partitions, or to nothing. */
export async function inPartitions(page, hub, bucket) {
  if (!hub.partitions) return null;
  const shown = hub.partitions.findIndex((each) => each.bucket === bucket);
  if (shown >= 0) {
    return notice("warn", `This list is of partition ${shown} only. `, h("a", { href: href(page, "", { bucket: hub.bucket }) }, "Back to the hub"));
  }
  const { size, noun, command, scope } = QUEUES[page], { partitions } = await get("hub/status", { bucket: hub.bucket });
  const line = ({ partition, [size]: waiting }) => {
    if (waiting === null) return h("p", `Partition ${partition} cannot be reached.`);
    const place = hub.partitions[partition];
    return h("p", `Partition ${partition} has ${count(waiting, noun)}. `, place.held
      ? h("a", { href: href(page, "", { bucket: place.bucket }) }, `Show partition ${partition}`)
      : ["Run ", h("code", `crdtsync hub ${command} list --partition ${partition}`)]);
  };
  const lines = partitions.filter((each) => each[size] !== 0).map(line);
  return lines.length ? notice("warn", h("p", scope), lines) : null;
}

/** What people call a row's record, on a line of its own. */
export function recordName(row) {
  return row.record_name && h("p", h("bdi", row.record_name));
}

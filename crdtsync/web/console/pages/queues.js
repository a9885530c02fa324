// What the lists of conflicts and of dead letters share.

import { get } from "../api.js";
import { h } from "../dom.js";
import { field, select } from "../ui.js";

/** The fields of a form that filters by text, entity and system. */
export async function queueFilters(bucket) {
  const [entities, systems] = await Promise.all([get("hub/entities", { bucket }), get("hub/systems", { bucket })]);
  const names = ({ items }) => ["", ...items.map((each) => each.name)];
  return [field("search", "Search"), select("entity", "Entity", names(entities)), select("system", "System", names(systems))];
}

/** What people call a row's record, on a line of its own. */
export function recordName(row) {
  return row.record_name && h("p", h("bdi", row.record_name));
}

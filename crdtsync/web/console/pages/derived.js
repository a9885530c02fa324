// The overview's list of derived tables. No flow reads them, so no system's page shows where they come from.

import { h } from "../dom.js";
import { allEntities } from "../names.js";
import { href } from "../router.js";
import { card, table } from "../ui.js";

/** Without it, a table that is short of records would be a riddle. */
export function consentNote({ purposes }) {
  return purposes?.length > 0 && h("p.muted", `It is computed only from records with consent for ${purposes.join(" and ")}.`);
}

/** Nothing if the hub has none. */
export function derivedCard(flows, bucket) {
  const derived = allEntities().filter((entity) => entity.derived);
  const targets = ({ name }) => [...new Set(flows.filter((flow) => flow.entity === name).map((flow) => flow.system))].join(", ");
  return derived.length > 0 && card("Derived tables", table([
    ["Table", ({ name }) => h("a", { href: href("records", name, { bucket }) }, name)],
    ["Query", (entity) => [h("code.query-text", entity.sql.trim()), consentNote(entity)], "wider"],
    ["Sent to", (entity) => targets(entity) || h("span.muted", "no system")],
  ], derived, (entity) => entity.name), h("span.muted", "The hub computes them from other tables, and keeps them current."));
}

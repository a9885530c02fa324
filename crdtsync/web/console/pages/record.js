// A record of the hub: why each field has its value, what it is derived from, and which systems have it.

import { h } from "../dom.js";
import { entityNamed, flowTitle, otherName, tableName, withPlaces } from "../names.js";
import { href } from "../router.js";
import { term } from "../terms.js";
import { ago, badge, card, correlationLink, facts, heading, recordLink, table, value, withCode } from "../ui.js";

export function record(name, why, bucket) {
  const systems = [
    ["System", (row) => row.system],
    ["Table", (row) => otherName(row.flow) || tableName(why.entity)],
    ["Status", (row) => badge(row.status)],
    ["Version", (row) => row.version != null && h("span.mono", typeof row.version === "string" ? row.version : JSON.stringify(row.version))],
    ["Last sync", (row) => ago(row.last_sync)],
  ];
  return [
    heading(name, `The record of ${tableName(why.entity)}${keyInWords(why)}, updated live.`,
      why.state !== "exists" && badge(why.state, "warn"), h("a.button", { href: href("events", "", { record: name, bucket }) }, "Its events")),
    why.withheld.length > 0 && card("Withheld", withheldTable(why.withheld, bucket)),
    why.fields.length > 0 && card("Why each field has its value", why.fields.map((each) => explanation(why.entity, each, bucket))),
    why.derived_from?.length > 0 && card("Derived from", sourceTable(why.derived_from, bucket)),
    why.systems.length > 0 && card("Systems", table(systems, why.systems, (row) => row.flow)),
    card("Last change", facts({ Changed: ago(why.changed, "by a backfill"), "Correlation id": correlationLink(why.correlation, bucket) })),
  ];
}

/** Such as " with actor_id 1 and film_id 23". In a key of several parts, the hub has escaped / and %. */
function keyInWords({ entity, key }) {
  const names = entityNamed(entity)?.key ?? [];
  const parts = names.length > 1 ? key.split("/").map((part) => part.replace(/%(2F|25)/gi, decodeURIComponent)) : [key];
  return names.length === parts.length ? ` with ${new Intl.ListFormat("en-GB").format(names.map((each, at) => `${each} ${parts[at]}`))}` : "";
}

function withheldTable(rows, bucket) {
  const what = ({ source, fields }) => (source ? ["what comes from ", recordLink(source, bucket)] : fields.join(", ") || "the whole record");
  return table([
    ["System", (row) => h("span", { title: flowTitle(row.flow) }, row.system)],
    ["Does not get", what],
    ["Reason", (row) => withCode(row.reason), "wider"],
  ], rows);
}

function sourceTable(sources, bucket) {
  const links = ({ entity, keys, more, error }) =>
    error || h("div.chips", keys.map((key) => recordLink(`${entity}:${key}`, bucket)), more && h("span.muted", "and more"), !keys.length && "none");
  return table([["Table", (row) => tableName(row.entity)], ["Records", links, "wider"]], sources);
}

function explanation(entity, row, bucket) {
  const shown = (content) => value(withPlaces(entity, row.field, content));
  const edit = ({ source, outcome, time, value: content }) =>
    h("div.edit", { class: outcome }, badge(outcome), h("strong", source), shown(content), h("span.muted", ago(time, term("backfill"))));
  return h("div.why", { "data-key": row.field },
    h("div", h("span.label", row.field), h("span.result", shown(row.value)), h("p.muted", term("Policy"), " ", policy(row.policy))),
    h("div", row.source && edit({ ...row, outcome: "current" }), row.others.map((other) => edit(other.replaced ? { ...other, outcome: "replaced" } : other)),
      row.note && h("p.muted", row.note, row.conflict && [" ", h("a", { href: href("conflicts", row.conflict, { bucket }) }, "Resolve it")])));
}

const POLICIES = new Map(Object.entries({
  lww: "the latest edit wins",
  fww: "the first value stays",
  max: "the greatest value wins",
  min: "the least value wins",
  rank: "the first of these systems with a value wins",
  union: "each system adds and removes elements",
  sum: "all systems' changes add up",
  ledger: "the last count, plus all movements since",
  manual: "a person decides between edits that collide",
  derived: "a query computes it",
}));

/** A policy as the hub file names it, such as `rank: erp > shop`, with what it does. */
export function policy(name) {
  const meaning = POLICIES.get(name.split(": ")[0]);
  return [h("code", name), meaning && ` (${meaning})`];
}

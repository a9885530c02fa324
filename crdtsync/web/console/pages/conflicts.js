// The queue and the log of conflicts, where a person can resolve many at once.

import { get, post } from "../api.js";
import { h } from "../dom.js";
import { count } from "../format.js";
import { flowTitle, withFlowTitles } from "../names.js";
import { href } from "../router.js";
import { bulkButton, selectionColumn } from "../selection.js";
import { ago, ask, badge, card, dropdown, empty, field, filters, heading, notice, pager, select, table, tabs, toast } from "../ui.js";
import { CAUSES, conflict, deadline, fieldValue, kindBadge, partitionNote, subject } from "./conflict.js";
import { inPartitions, queueFilters, recordName } from "./queues.js";

export async function conflicts({ id, user, may, query, hub }) {
  const { status = "open", cursor, bucket } = query;
  if (id) return conflict(id, bucket, { mayResolve: may("hub.operate"), audited: user.access_control && may("audit.read") });
  const wanted = { search: query.search, entity: query.entity, system: query.system, field: query.field, kind: query.kind };
  const [{ items, cursor: next }, fields, elsewhere, incidents] = await Promise.all([
    get("hub/conflicts", { ...wanted, status: status === "all" ? "" : status, cursor, bucket }), queueFilters(bucket),
    inPartitions("conflicts", hub, bucket), get("hub/conflicts", { kind: "incident", bucket }),
  ]);
  const open = status === "open", filtered = Object.values(wanted).some(Boolean);
  const bulk = open && may("hub.operate") && items.length > 0;
  const link = (row) =>
    h("a", { href: href("conflicts", row.id, { bucket }), class: !row.flow && "mono" }, row.flow ? flowTitle(row.flow) : `${row.entity}:${row.key}`);
  const columns = [
    ...(bulk ? [selection()] : []),
    ["Record or flow", (row) => [link(row), recordName(row), partitionNote(row)]],
    ["Field", (row) => row.field],
    ["Values", (row) => (row.cause ? withFlowTitles(row.cause) : h("div.chips", row.sides.map((side) => sideChip(row, side))))],
    ["Kind", kindBadge],
    open ? ["Opened", (row) => ago(row.time)] : ["Status", (row) => badge(row.status)],
    open ? ["Deadline", deadline] : ["Decided by", (row) => row.by || (row.winner && `policy ${row.policy}`)],
  ];
  const nothing = open && !filtered && !elsewhere
    ? empty("good", "No open conflicts", "Nothing is waiting for a decision.")
    : empty("conflicts", "No such conflicts");
  return [
    heading("Conflicts", "What needs a decision, by priority and deadline.",
      tabs("status", { "": "Open", resolved: "Resolved", merged: "Merged by policy", all: "All" })),
    elsewhere,
    open && incidents.items.map((row) => notice("warn", h("p", `There are ${subject(row)}. `,
      h("a", { href: href("conflicts", row.id, { bucket }) }, "Answer them at once")))),
    filters(fields, field("field", "Field"), select("kind", "Kind", ["", ...Object.keys(CAUSES)])),
    card(bulk ? "Open conflicts" : "", items.length ? table(columns, items, (row) => row.id) : nothing,
      bulk && bulkButton("Resolve selected", items, (rows) => resolveMany(rows, bucket))),
    pager(next),
  ];
}

/**
 * Decisions about a whole flow, and levels that need a count, are made one at a time.
 * A conflict whose values change leaves the selection, since the person has not seen the new ones.
 */
function selection() {
  const describe = (row) => !row.flow && row.kind !== "negative" && subject(row);
  return selectionColumn(describe, (row) => JSON.stringify(row.sides.map((side) => [side.system, side.value])));
}

function sideChip(row, side) {
  return h("span.chip", h("span.muted", side.system === "hub" ? "before" : side.system), fieldValue(row, side.value));
}

/** Asks for a side and a reason. Resolves to whether they were given. */
async function resolveMany(rows, bucket) {
  const label = (system) => (system === "hub" ? "the previous value" : system);
  const sides = [...new Set(rows.flatMap((row) => row.sides.map((side) => side.system)))];
  const inputs = [
    dropdown("side", "Keep the value of", sides.map(label)),
    h("label.field", h("span.label", "Reason"), h("input", { name: "reason", required: true, maxlength: 2000, autocomplete: "off" })),
  ];
  let given = false;
  await ask(`Resolve ${count(rows.length, "conflict")}`, "A conflict that has no such side stays open.", "Resolve", inputs, ({ side, reason }) => {
    given = true;
    return resolveEach(rows, { side: sides.find((each) => label(each) === side), reason }, bucket);
  });
  return given;
}

/** One request for each conflict, so that each gets its own entry in the audit log. */
async function resolveEach(rows, resolution, bucket) {
  const failures = [];
  let resolved = 0, stored = 0;
  for (const row of rows) {
    try {
      const wait = stored ? 0 : null; // a hub that has not answered once is not waited for again
      const outcome = await post(`hub/conflicts/${row.id}/resolve`, resolution, { wait, bucket });
      if (outcome.status === "open") stored += 1;
      else resolved += 1;
    } catch (error) {
      failures.push(`${subject(row)}: ${error.message}`);
      if (![404, 409].includes(error.status)) break; // the others would fail alike
    }
  }
  if (resolved) toast("good", `Resolved ${count(resolved, "conflict")}.`);
  if (stored) toast("warn", `Stored ${count(stored, "decision")}, which the hub has not applied yet.`);
  if (failures.length) toast("bad", `Could not resolve ${count(rows.length - resolved - stored, "conflict")}. ${failures[0]}`);
}

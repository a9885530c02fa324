// The queue and the log of conflicts, and the page on which a person resolves one.

import { get, post } from "../api.js";
import { h } from "../dom.js";
import { count } from "../format.js";
import { href, leave } from "../router.js";
import { bulkButton, selectionColumn } from "../selection.js";
import {
  action, ago, ask, back, badge, card, correlationLink, dropdown, empty, facts, field, filters, heading, notice, pager, recordLink,
  select, table, tabs, toast, value,
} from "../ui.js";
import { queueFilters, recordName } from "./queues.js";

const CAUSES = {
  manual: "Several systems edited this field at the same time, and its policy leaves the decision to a person.",
  review: "A change is larger than this field's limit for review.",
  error: "The field's merge policy raised an error.",
  negative: "The level is below its minimum. Count it, and enter the result.",
  unexplained: "A shop's stock level differs from the ledger, and no order explains it. The shop's side books the difference; the hub's side takes it back.",
  concurrent: "Several systems edited this field at the same time, and its policy decided.",
  deletions: "Many records are gone from a system. The hub deletes none of them until a person decides.",
  restore: "A system has gone back to an earlier state. New writes flow, and the rest waits for a person.",
  gap: "Changes of a system were lost, and the hub cannot read the system to find them.",
};

/** A conflict is about one field of a record, or about many records of a flow. */
function subject(row) {
  return row.flow ? `${row.kind} in ${row.flow}` : `${row.field} of ${row.entity}:${row.key}`;
}

export async function conflicts({ id, user, may, query }) {
  const { status = "open", cursor, bucket } = query;
  if (id) return detail(await get(`hub/conflicts/${encodeURIComponent(id)}`, { bucket }), bucket, user.access_control && may("audit.read"));
  const wanted = { search: query.search, entity: query.entity, system: query.system, field: query.field, kind: query.kind };
  const [{ items, cursor: next }, fields] = await Promise.all([
    get("hub/conflicts", { ...wanted, status: status === "all" ? "" : status, cursor, bucket }), queueFilters(bucket),
  ]);
  const open = status === "open", filtered = Object.values(wanted).some(Boolean);
  const bulk = open && may("hub.operate") && items.length > 0;
  const link = (row) => h("a.mono", { href: href("conflicts", row.id, { bucket }) }, row.flow || `${row.entity}:${row.key}`);
  const columns = [
    // Decisions about a whole flow, and levels that need a count, are made one at a time.
    ...(bulk ? [selectionColumn((row) => !row.flow && row.kind !== "negative" && subject(row))] : []),
    ["Record or flow", (row) => [link(row), recordName(row)]],
    ["Field", (row) => row.field],
    ["Values", (row) => row.cause || h("div.chips", row.sides.map((side) => h("span.chip", h("span.muted", side.system === "hub" ? "before" : side.system), value(side.value))))],
    ["Kind", (row) => badge(row.kind, "")],
    open ? ["Opened", (row) => ago(row.time)] : ["Status", (row) => badge(row.status)],
    open ? ["Deadline", deadline] : ["Decided by", (row) => row.by || (row.winner && `policy ${row.policy}`)],
  ];
  const nothing = open && !filtered ? empty("good", "No open conflicts", "Nothing is waiting for a decision.") : empty("conflicts", "No such conflicts");
  return [
    heading("Conflicts", "Edits that need a decision, by priority and deadline.",
      tabs("status", { "": "Open", resolved: "Resolved", merged: "Merged by policy", all: "All" })),
    filters(fields, field("field", "Field"), select("kind", "Kind", ["", ...Object.keys(CAUSES)])),
    card(bulk ? "Open conflicts" : "", items.length ? table(columns, items, (row) => row.id) : nothing,
      bulk && bulkButton("Resolve selected", items, (rows) => resolveMany(rows, bucket))),
    pager(next),
  ];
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

function deadline(row) {
  return row.deadline && [ago(row.deadline), new Date(row.deadline) < Date.now() && [" ", badge("overdue")]];
}

function detail(row, bucket, audited) {
  const open = row.status === "open";
  return [
    back("Conflicts", href("conflicts", "", { bucket })),
    heading(subject(row), CAUSES[row.kind], badge(row.status)),
    (row.cause || (open && row.reason)) && notice("warn", row.cause || row.reason),
    open ? card(row.flow ? "Choose what to do" : "Choose the value to keep", form(row, bucket)) : card(row.flow ? "Choices" : "Values", h("div.padded", h("div.sides", row.sides.map((side) =>
      h("div.side-value", { class: JSON.stringify(side.value) === JSON.stringify(row.value) && "chosen" }, sideBody(row, side)))))),
    card("Details", facts({
      Flow: row.flow && h("span.mono", row.flow),
      Record: !row.flow && [recordLink(`${row.entity}:${row.key}`, bucket), recordName(row)],
      [open ? "Value until resolved" : "Result"]: !row.flow && value(row.value),
      "Resolved by": row.by && [row.by, audited && [" · ", h("a", { href: href("audit", "", { target: row.id }) }, "audit entry")]],
      Reason: !open && row.reason,
      Policy: row.policy,
      Priority: String(row.priority),
      Opened: ago(row.time),
      [open ? "Deadline" : "Closed"]: open ? deadline(row) : ago(row.closed),
      "Correlation id": correlationLink(row.correlation, bucket),
      "Conflict id": h("span.mono", row.id),
    })),
  ];
}

function sideBody(row, side, control) {
  if (row.flow) return [h("span.source", control, side.system), h("span", side.value)];
  const edited = side.system === "hub" ? "in the hub before the change" : side.time ? ["edited ", ago(side.time)] : "found by a backfill";
  return [h("span.source", control, side.system === "hub" ? "Previous value" : side.system), value(side.value), h("span.muted", edited)];
}

function form(row, bucket) {
  const sides = row.kind === "negative" ? [] : row.sides;
  const radio = (side) => h("input", { type: "radio", name: "side", value: side, required: true, checked: !sides.length });
  const chooseOwn = (event) => ([...event.target.form.querySelectorAll("[name=side]")].at(-1).checked = true);
  const onsubmit = action(async (element) => {
    const { side, text, reason } = Object.fromEntries(new FormData(element));
    if (!side && !text) throw new Error("Enter the value to keep.");
    const outcome = await post(`hub/conflicts/${row.id}/resolve`, { reason, ...(side ? { side } : { text }) }, { bucket });
    if (outcome.status === "open") return toast("warn", "The decision is stored. The hub has not applied it yet.");
    toast("good", `Resolved ${subject(row)}.`);
    leave(row.id);
  });
  // The key changes with the values, which clears a choice that was made before one of them changed.
  return h("form.padded", { onsubmit },
    h("div.sides", { role: "radiogroup", "aria-label": row.flow ? "What to do" : "Value to keep", "data-key": JSON.stringify(sides) },
      sides.map((side) => h("label.side-value", sideBody(row, side, radio(side.system)))),
      !row.flow && h("label.side-value", h("span.source", radio(""), sides.length ? "Another value" : "Counted level"),
        h("input", { name: "text", "aria-label": "Value", autocomplete: "off", oninput: chooseOwn }))),
    h("div.filters",
      h("label.field", h("span.label", "Reason"),
        h("input", { name: "reason", required: true, maxlength: 2000, placeholder: "Why this is right", autocomplete: "off" })),
      h("button.primary", "Resolve")));
}

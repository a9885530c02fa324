// The page on which a person looks at one conflict, and resolves it.

import { get, post } from "../api.js";
import { h } from "../dom.js";
import { number } from "../format.js";
import { flowTitle, withFlowTitles, withPlaces } from "../names.js";
import { href, leave } from "../router.js";
import { action, ago, back, badge, card, correlationLink, facts, heading, notice, recordLink, table, toast, value } from "../ui.js";
import { recordName } from "./queues.js";
import { policy } from "./record.js";

export const CAUSES = {
  manual: "The systems' edits of this field contradict each other, and a person has to decide.",
  review: "A change is larger than this field's limit for review.",
  error: "The field's merge policy raised an error.",
  negative: "The level is below its minimum. Count it, and enter the result.",
  unexplained: "A system's stock level differs from the ledger, and no order explains it. Choose the level that is right, or enter a count.",
  concurrent: "Several systems edited this field at the same time, and its policy decided.",
  deletions: "Many records are gone from a system. The hub deletes none of them until a person decides.",
  held: "After a restore or a takeover, the hub cannot prove which side has some rows right. Those wait for a person.",
  gap: "Changes of a system were lost, and the hub cannot read the system to find them.",
  existing: "A target has rows of its own under the keys of records. The hub overwrites none of them until a person decides.",
  removals: "The hub would delete rows that no system has asked it to delete. It waits until a person decides.",
  changed: "A flow reads other records than before the hub file was changed. It waits until a person confirms that.",
  creation: "Two databases have each created a different row with this key. Each keeps its row until a person decides.",
  pairing: "Two databases had rows before the hub, which may or may not be the same. The later one waits until a person decides.",
  oversold: "A database does not allow a counter's total. The conflict ends when the total fits again, or with the true level.",
  counter: "Several systems changed a number at the same time, and only the latest change counted. Flows go on until a person decides.",
  identity: "Another system answers at this address. The hub neither reads nor writes it until a person decides.",
};

const TITLES = { existing: "existing rows", changed: "another table or key", identity: "another system" };

const isAboutMany = (row) => Boolean(row.flow || row.parts);

/** A conflict is about one field of a record, or about many records of a flow. */
export function subject(row) {
  if (row.parts) return `${number(row.parts.length)} conflicts after a gap or a restore`;
  if (row.kind === "counter") return `${row.field} of ${row.entity}`;
  return row.flow ? `${flowTitle(row.flow)}: ${TITLES[row.kind] ?? row.kind}` : `${row.field} of ${row.entity}:${row.key}`;
}

export function kindBadge({ kind }) {
  return badge(kind, "", Object.hasOwn(CAUSES, kind) ? { title: CAUSES[kind], "data-term": kind } : {});
}

/** One of the values of a conflict's field. */
export function fieldValue(row, content) {
  return value(withPlaces(row.entity, row.field, content));
}

/** The partition of a conflict in a list that is about the whole hub. */
export function partitionNote(row) {
  return row.partition != null && h("p.muted", `partition ${row.partition}`);
}

export function deadline(row) {
  return row.deadline && [ago(row.deadline), new Date(row.deadline) < Date.now() && [" ", badge("overdue")]];
}

export async function conflict(id, bucket, { mayResolve, audited }) {
  const row = await get(`hub/conflicts/${encodeURIComponent(id)}`, { bucket });
  const open = row.status === "open";
  return [
    back("Conflicts", href("conflicts", "", { bucket })),
    heading(subject(row), CAUSES[row.kind], badge(row.status)),
    (row.cause || (open && row.reason)) && notice("warn", h("p", withFlowTitles(row.cause || row.reason)), row.why && h("p", `Why the hub asks: ${row.why}`)),
    row.effects.length > 0 && card(open ? "Rows that wait" : "Rows that waited", effectsTable(row.effects)),
    open && mayResolve ? card(isAboutMany(row) ? "Choose what to do" : "Choose the value to keep", form(row, bucket)) : sidesCard(row),
    card("Details", facts({
      Flow: row.flow && flowTitle(row.flow),
      Partition: row.partition != null && String(row.partition),
      Record: !isAboutMany(row) && [recordLink(`${row.entity}:${row.key}`, bucket), recordName(row)],
      [open ? "Value until resolved" : "Result"]: !isAboutMany(row) && fieldValue(row, row.value),
      "Resolved by": row.by && [row.by, audited && [" · ", h("a", { href: href("audit", "", { target: row.id }) }, "audit entry")]],
      Reason: !open && row.reason,
      "From then on": row.is_always && row.always,
      Policy: !isAboutMany(row) && row.policy && policy(row.policy),
      Priority: String(row.priority),
      Opened: ago(row.time),
      [open ? "Deadline" : "Closed"]: open ? deadline(row) : ago(row.closed),
      "Correlation id": correlationLink(row.correlation, bucket),
      "Conflict id": h("span.mono", row.id),
    })),
  ];
}

function effectsTable(effects) {
  const action = (effect) => effect.is_cascade
    ? [badge("cascade", "bad"), h("p.muted", "Foreign keys would delete or change them.")]
    : badge(effect.action, { create: "good", change: "warn", delete: "bad" }[effect.action]);
  const examples = (effect) => effect.action === "change"
    ? effect.examples.map((each) => h("p", value(each)))
    : h("div.chips", effect.examples.map((each) => h("bdi.chip.mono", each)));
  return table([
    ["System", (effect) => effect.system],
    ["Table", (effect) => h("bdi.mono", effect.table)],
    ["Action", action],
    ["Rows", (effect) => number(effect.rows), "number"],
    ["Examples", examples],
  ], effects);
}

/** The sides of a conflict that is closed, or that the user may not resolve. */
function sidesCard(row) {
  const open = row.status === "open";
  const isChosen = (side) => !open && JSON.stringify(side.value) === JSON.stringify(row.value);
  const sides = row.sides.map((side) => h("div.side-value", { class: isChosen(side) && "chosen" }, sideBody(row, side)));
  return card(isAboutMany(row) ? "Choices" : "Values", h("div.padded", h("div.sides", sides)),
    open && h("span.muted", "Resolving it needs the permission hub.operate."));
}

function sideBody(row, side, control) {
  if (isAboutMany(row)) return [h("span.source", control, side.system), h("span", side.value), results(row, side)];
  if (row.kind === "unexplained") return [h("span.source", control, side.system), results(row, side) || fieldValue(row, side.value)];
  const edited = side.system === "hub" ? "in the hub before the change" : side.time ? ["edited ", ago(side.time)] : "found by a backfill";
  return [h("span.source", control, side.system === "hub" ? "Previous value" : side.system), fieldValue(row, side.value), h("span.muted", edited), results(row, side)];
}

/** What the systems will have after this answer, and what each has now. */
function results(row, side) {
  const line = (each) => h("div.result",
    (!row.key || each.field !== row.field) && h("p", h("bdi.mono", `${each.record} ${each.field}`)),
    h("p", h("span.muted", "Afterwards "), value(each.value)),
    h("div.chips", Object.entries(each.now).map(([system, now]) => h("span.chip", h("span.muted", `${system} now`), value(now)))));
  return row.status === "open" && side.results?.length > 0
    && [side.results.map(line), side.more > 0 && h("span.muted", `Further results that are not listed: ${number(side.more)}.`)];
}

function form(row, bucket) {
  const sides = row.kind === "negative" ? [] : row.sides;
  const isCount = ["negative", "unexplained"].includes(row.kind);
  const radio = (side) => h("input", { type: "radio", name: "side", value: side, required: true, checked: !sides.length });
  const chooseOwn = (event) => ([...event.target.form.querySelectorAll("[name=side]")].at(-1).checked = true);
  // The sides that can go with `always`. Unless they say otherwise, that is only the first.
  const lasting = sides.filter((side, index) => side.can_last ?? index === 0).map((side) => side.system);
  const chooseLasting = ({ target }) => {
    const { side } = target.form.elements;
    if (target.checked && !lasting.includes(side.value)) side.value = lasting[0];
  };
  const onchange = ({ target }) => row.always && !lasting.includes(target.value) && (target.form.elements.always.checked = false);
  const onsubmit = action(async (element) => {
    const { side, text, reason, always } = Object.fromEntries(new FormData(element));
    if (!side && !text) throw new Error("Enter the value to keep.");
    const outcome = await post(`hub/conflicts/${row.id}/resolve`, { reason, ...(side ? { side } : { text }), ...(always && { always: true }) }, { bucket });
    if (outcome.status === "open") return toast("warn", "The decision is stored. The hub has not applied it yet.");
    toast("good", `Resolved ${subject(row)}.`);
    leave(row.id);
  });
  // The key changes with the values, which clears a choice that was made before one of them changed.
  return h("form.padded", { onsubmit },
    h("div.sides", { role: "radiogroup", "aria-label": isAboutMany(row) ? "What to do" : "Value to keep", "data-key": JSON.stringify(sides.map((side) => [side.system, side.value, side.time])), onchange },
      sides.map((side) => h("label.side-value", sideBody(row, side, radio(side.system)))),
      !isAboutMany(row) && h("label.side-value", h("span.source", radio(""), isCount ? "Counted level" : "Another value"),
        h("input", { name: "text", "aria-label": "Value", autocomplete: "off", oninput: chooseOwn }),
        isCount && h("span.muted", "A count made now. The level becomes exactly this."))),
    row.always && h("label.always", h("input", { type: "checkbox", name: "always", onchange: chooseLasting }),
      h("span", h("strong", `Always choose ${lasting.length > 1 ? "this answer" : lasting[0]}. `), row.always)),
    h("div.filters",
      h("label.field", h("span.label", "Reason"),
        h("input", { name: "reason", required: true, maxlength: 2000, placeholder: "Why this is right", autocomplete: "off" })),
      h("button.primary", "Resolve")));
}

// The timeline on a record's page: its changes from the change log, each with a button that undoes it.

import { get, post } from "../api.js";
import { h } from "../dom.js";
import { count, number, timestamp } from "../format.js";
import { withPlaces } from "../names.js";
import { action, badge, card, confirm, correlationLink, notice, pager, recordLink, toast, value } from "../ui.js";

const PAGE = 20;
const FIELDS_SHOWN = 12;
const CHARACTERS_SHOWN = 200;
const KINDS = {
  create: "created", update: "edited", delete: "deleted", erase: "erased",
  rename: "renamed", vacate: "renamed", withdraw: "left the filter", restore: "entered the filter",
};

// Reading a history scans the change log, so it is repeated only when the record has a new version.
let cached = { id: null, page: null };

export async function timeline(key, version, { bucket, cursor }, mayUndo) {
  const id = JSON.stringify([key, version, bucket, cursor]);
  const page = cached.id === id ? cached.page : await get("hub/history", { key, bucket, cursor, limit: PAGE });
  cached = { id, page };
  const end = page.complete_since
    ? `The change log reaches back only to ${timestamp(page.complete_since)} UTC.`
    : !page.items.length && "The change log has no change of this record.";
  return [
    card("History", [
      page.items.length > 0 && h("ol.timeline", page.items.map((change) => entry(change, bucket, mayUndo))),
      !page.cursor && end && h("p.muted.padded", end),
    ], h("span.muted", `${count(page.total, "change")}, times in UTC`)),
    pager(page.cursor),
  ];
}

function entry(change, bucket, mayUndo) {
  const { id, kind, system, time, fields, amount, by, reason } = change;
  const more = (fields?.length ?? 0) - FIELDS_SHOWN;
  const undoable = mayUndo && (fields?.length > 0 || Boolean(change.cause));
  return h("li", { "data-key": id, class: system === "undo" ? "undo" : kind },
    h("div.when", h("time", time ? timestamp(time) : ""), h("strong", system),
      badge(amount == null ? (KINDS[kind] ?? kind) : `${kind} ${signed(amount)}`, "")),
    h("div.what",
      fields ? fields.slice(0, FIELDS_SHOWN).map((field) => difference(change.entity, field, kind)) : kind !== "erase" && h("p.muted", "Its values are not kept."),
      change.cause && h("p", keptRow(change)),
      change.other_key && h("p", kind === "rename" ? "From " : "To ", recordLink(`${change.entity}:${change.other_key}`, bucket)),
      more > 0 && h("p.muted", `And ${count(more, "more field")}.`),
      by && h("p.muted", `By ${by}`, reason && `: ${reason}`),
      h("p.muted.source", change.transaction && `Transaction ${change.transaction} · `,
        system === "undo" || change.cause ? h("span.mono", change.correlation || id) : correlationLink(change.correlation, bucket))),
    undoable && h("button.small", { onclick: action(() => undo(change, bucket)), "aria-label": `Undo change ${id}` }, "Undo"));
}

function keptRow({ table, cause, cascade }) {
  const rows = Object.values(cascade).reduce((sum, each) => sum + each, 0);
  return `The hub has kept its row of ${table}${rows ? `, with ${count(rows, "row")} of its cascade` : ""}. Cause: ${cause}.`;
}

function signed(amount) {
  return `${amount > 0 ? "+" : ""}${number(amount)}`;
}

function short(content) {
  const text = typeof content === "string" ? content : JSON.stringify(content);
  return value(text.length > CHARACTERS_SHOWN ? `${text.slice(0, CHARACTERS_SHOWN)}…` : content);
}

function difference(entity, { field, old, new: next }, kind) {
  const shown = (content) => short(withPlaces(entity, field, content));
  return h("p.difference", h("span.label", field),
    kind !== "create" && h("del", shown(old)), !["create", "delete"].includes(kind) && "→", kind !== "delete" && h("ins", shown(next)));
}

function step(line) {
  if (line.action === "revert") return difference(line.entity, line, "update");
  if (line.action === "move") return h("p.difference", h("span.label", line.field), `a movement of ${signed(line.amount)}`);
  return line.action === "restore" ? h("p", "The record is restored.") : notice("bad", "The record is deleted in every system.");
}

function putBack({ system, table, rows, is_cascade }) {
  return h("p", `${system} gets ${count(rows, "row")} of ${table} back${is_cascade ? ", from the cascade" : ""}.`);
}

function leftAlone({ field, reason }) {
  return `${field || "The record"} is left alone: ${reason}.`;
}

async function undo({ id, entity, key, cause }, bucket) {
  const selection = cause ? { change: id, entity, key } : { change: id }; // many kept rows share an id
  const plan = await get("hub/undo", { ...selection, bucket });
  const warnings = [...plan.left_alone.map(leftAlone), ...plan.notes];
  if (!plan.steps.length && !plan.kept.length) return toast("warn", ["There is nothing to undo.", ...warnings].join(" "));
  const reason = h("input", { name: "reason", maxlength: 2000, placeholder: "Optional", autocomplete: "off" });
  const details = h("div.plan", plan.steps.map(step), plan.kept.map(putBack), warnings.length > 0 && notice("warn", warnings.map((text) => h("p", text))),
    h("label.field", h("span.label", "Reason"), reason));
  if (!(await confirm("Undo this change?", "The hub does this in every system that it writes to:", "Undo", details))) return;
  const { plan: last, undo: outcome } = await post("hub/undo", { ...selection, reason: reason.value }, { bucket });
  if (outcome?.status === "queued") return toast("warn", "The undo is stored. The hub has not carried it out yet.");
  const since = [...last.left_alone, ...(outcome?.left_alone ?? [])].map(leftAlone).filter((text) => !warnings.includes(text));
  if (outcome && !since.length) return toast("good", "The change is undone.");
  toast("warn", ["The record has changed meanwhile.", ...since].join(" "));
}

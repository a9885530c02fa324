// Dead letters: quarantined events and refused deliveries, which can be replayed or dropped.

import { get, post } from "../api.js";
import { h } from "../dom.js";
import { count } from "../format.js";
import { href, leave, withQuery } from "../router.js";
import {
  action, ago, back, badge, card, confirm, correlationLink, empty, facts, heading, json, notice, pager, recordLink, table, tabs, toast,
} from "../ui.js";

const KINDS = { event: "quarantined", delivery: "not delivered" };
const OUTCOMES = {
  replayed: ["good", "Replayed"], queued: ["warn", "Queued for the hub:"], failed: ["bad", "Failed again:"], skipped: ["bad", "Cannot replay"],
};

export async function letters({ id, query: { kind, flow, cursor, bucket } }) {
  if (id) return detail(await get(`hub/dead-letters/${encodeURIComponent(id)}`, { bucket }), bucket);
  const { items, cursor: next } = await get("hub/dead-letters", { kind, flow, cursor, bucket });
  const columns = [
    ["Reason", (row) => h("a", { href: href("dead-letters", row.id, { bucket }) }, row.reason), "wide"],
    ["Kind", (row) => badge(KINDS[row.kind], row.kind === "event" ? "warn" : "bad")],
    ["System", (row) => row.system],
    ["Record", (row) => row.key && h("span.mono", `${row.entity}:${row.key}`)],
    ["Attempts", (row) => row.attempts, "number"],
    ["Failed", (row) => ago(row.time)],
    ["Actions", (row) => controls(row.id, bucket, "small"), "actions"],
  ];
  return [
    heading("Dead letters", ["Events that could not be read, and writes that a system refused. ",
      flow && ["Only ", h("span.mono", flow), ". ", h("a", { href: withQuery({ flow: "" }) }, "Show all")]],
      tabs("kind", { "": "All", event: "Quarantine", delivery: "Deliveries" }),
      items.length > 1 && h("button", { onclick: action(() => replay(items.map((row) => row.id), bucket)) }, `Replay these ${items.length}`)),
    card("", items.length ? table(columns, items, (row) => row.id) : empty("good", "No dead letters", "Nothing here is waiting for a replay.")),
    pager(next),
  ];
}

function detail(row, bucket) {
  const event = row.kind === "event";
  return [
    back("Dead letters", href("dead-letters", "", { bucket })),
    heading(event ? `Quarantined event from ${row.system}` : `Failed delivery to ${row.system}`,
      event ? "A replay sends the event through its flow again." : "A replay sends the record as it is now.",
      controls(row.id, bucket)),
    notice("bad", row.reason),
    card("Details", facts({
      Flow: row.flow,
      Record: row.key && recordLink(`${row.entity}:${row.key}`, bucket),
      "Waits for": row.waits_for,
      Attempts: String(row.attempts),
      Failed: ago(row.time),
      "Correlation id": correlationLink(row.correlation, bucket),
      Id: h("span.mono", row.id),
    })),
    card("Payload", json(row.payload)),
  ];
}

/** Resolves to whether none of them is a dead letter any more. */
async function replay(ids, bucket) {
  const { items } = await post("hub/dead-letters/replay", { ids }, { bucket });
  for (const [status, [tone, label]] of Object.entries(OUTCOMES)) {
    const some = items.filter((row) => row.status === status);
    if (some.length) toast(tone, `${label} ${count(some.length, "dead letter")}. ${some[0].reason}`);
  }
  return items.every((row) => ["replayed", "queued"].includes(row.status));
}

function controls(id, bucket, size) {
  const drop = action(async () => {
    if (!(await confirm("Drop this dead letter?", "It is deleted for good and cannot be replayed.", "Drop"))) return;
    await post("hub/dead-letters/drop", { ids: [id] }, { bucket });
    toast("good", "Dropped 1 dead letter.");
    leave(id);
  });
  return [
    h("button", { class: size || "primary", onclick: action(async () => (await replay([id], bucket)) && leave(id)) }, "Replay"),
    h("button.danger", { class: size, onclick: drop }, "Drop"),
  ];
}

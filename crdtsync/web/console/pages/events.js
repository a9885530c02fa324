// The log of events that the hub has received.

import { get } from "../api.js";
import { h } from "../dom.js";
import { timestamp } from "../format.js";
import {
  badge, card, correlationLink, empty, field, filters, heading, json, pager, recordLink, select, table,
} from "../ui.js";

const STATUSES = ["", "applied", "unchanged", "duplicate", "filtered", "ignored", "quarantined", "dry_run"];
const RECORDS_MAX = 2;

export async function events({ query: { correlation, record, system, status, cursor, bucket } }) {
  const wanted = { correlation: correlation?.trim(), record, system, status };
  const { items, cursor: next } = await get("hub/events", { ...wanted, cursor, bucket });
  const records = ({ records: names }) => [
    names.slice(0, RECORDS_MAX).map((name) => h("div", recordLink(name, bucket))),
    names.length > RECORDS_MAX && h("span.muted", `and ${names.length - RECORDS_MAX} more`),
  ];
  const columns = [
    ["Received, UTC", (row) => h("time", timestamp(row.received))],
    ["System", (row) => row.system],
    ["Event", (row) => (row.payload == null ? row.type : h("details", h("summary", row.type || "payload"), json(row.payload))), "wide"],
    ["Status", (row) => badge(row.status)],
    ["Records", records],
    ["Correlation id", (row) => correlationLink(row.correlation, bucket), "clip"],
  ];
  const nothing = Object.values(wanted).some(Boolean)
    ? empty("search", "No event matches", "Filters match exactly. Events are kept for a day by default.")
    : empty("events", "No events yet", "They appear when a system sends a change.");
  return [
    heading("Events", "What the hub has received, newest first. Search again for newer events."),
    filters(field("correlation", "Correlation id"), field("record", "Record", { placeholder: "table:key" }),
      field("system", "System"), select("status", "Status", STATUSES)),
    card("", items.length ? table(columns, items, (row) => row.received + row.id + row.correlation) : nothing),
    pager(next),
  ];
}

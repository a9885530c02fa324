// The audit log of the whole cluster, newest first.

import { get } from "../api.js";
import { h } from "../dom.js";
import { number, timestamp } from "../format.js";
import { href } from "../router.js";
import { badge, card, empty, field, filters, heading, select, table } from "../ui.js";

const LIMIT = 200;

export async function audit({ query: { user, action, target, outcome }, user: { access_control: enabled } }) {
  const { records } = await get("audit", { limit: LIMIT, user, action, target, outcome });
  const subject = (row) =>
    row.action === "hub.resolve" && row.target
      ? h("a", { href: href("conflicts", row.target) }, "conflict ", h("span.mono", row.target))
      : row.target && h("span.mono", { title: row.target }, row.target);
  const columns = [
    ["Time, UTC", (row) => h("time", timestamp(row.time))],
    ["User", (row) => h("strong", row.user)],
    ["Action", (row) => [h("span.mono", row.action), row.count > 1 && h("span.muted", ` × ${number(row.count)}`)]],
    ["Target", (row) => [subject(row), row.detail && h("p.muted", row.detail)], "wide"],
    ["Outcome", (row) => badge(row.outcome)],
    ["From", (row) => h("span.muted", { title: row.via }, row.address || row.via)],
    ["Node", (row) => row.node],
  ];
  const nothing = enabled
    ? empty("search", "No entry matches")
    : empty("audit", "Nothing is recorded while access control is off", ["Turn it on with ", h("code", "crdtsync access enable"), "."]);
  return [
    heading("Audit log", ["Who did what, newest first, without values. ", h("code", "crdtsync audit verify"), " checks the hash chains."]),
    filters(field("user", "User"), field("action", "Action"), field("target", "Target"), select("outcome", "Outcome", ["", "ok", "denied", "failed"])),
    card("", records.length ? table(columns, records, (row) => row.hash) : nothing),
    records.length === LIMIT && h("p.muted", `These are the newest ${LIMIT} entries. Narrow the search to see older ones.`),
  ];
}

// The hub's daily report.

import { get } from "../api.js";
import { bars, legend } from "../charts.js";
import { h } from "../dom.js";
import { count, milliseconds, number, percent } from "../format.js";
import { tableName } from "../names.js";
import { withQuery } from "../router.js";
import { card, empty, heading, table, tile } from "../ui.js";
import { kindBadge } from "./conflict.js";
import { FLOW_COLUMNS } from "./flows.js";

const DAY_MS = 86_400_000;

export async function report({ query: { day, bucket } }) {
  const found = await get("hub/report", { day, days: 14, bucket });
  const shifted = (days) => new Date(Date.parse(found.day) + days * DAY_MS);
  const link = (days, label) => h("a.button", { href: withQuery({ day: shifted(days).toISOString().slice(0, 10) }) }, label);
  const change = found.change == null ? "" : `, ${found.change < 0 ? "" : "+"}${number(100 * found.change)}%`;
  const flows = [
    ...FLOW_COLUMNS,
    ...[["Events", "count"], ["Errors", "errors"], ["Retries", "retries"]].map(([title, name]) => [title, (row) => number(row[name]), "number"]),
    ...["p50", "p95", "p99"].map((name) => [name, (row) => milliseconds(row[`${name}_ms`]), "number"]),
  ];
  const conflicts = [["Table", (row) => tableName(row.entity)], ["Kind", kindBadge], ["Conflicts", (row) => number(row.count), "number"]];
  return [
    heading("Daily report", `${found.day}, in UTC`, link(-1, "← Previous day"), shifted(1) < Date.now() && link(1, "Next day →")),
    h("div.tiles",
      tile("Volume", number(found.read + found.written), `${number(found.read)} read, ${number(found.written)} written${change}`),
      tile("Success rate", percent(found.success_rate), `${count(found.errors, "error")}, ${number(found.retries)} retried`,
        { tone: found.success_rate != null && found.success_rate < 0.95 && "bad" }),
      tile("Latency, p95", milliseconds(found.p95_ms), `median ${milliseconds(found.p50_ms)}, p99 ${milliseconds(found.p99_ms)}`),
      tile("Conflicts", number(found.conflicts), `${number(found.open_conflicts)} open now`)),
    card("Two weeks", bars(found.trend, (row) => row.day.slice(5)), legend()),
    card("Flows", found.flows.length ? table(flows, found.flows.map((row) => ({ ...row, name: row.flow }))) : empty("report", "Nothing happened on this day")),
    found.conflicts > 0 && card("Conflicts", table(conflicts, found.conflicts_by_kind)),
  ];
}

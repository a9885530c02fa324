// Graphs of the last week or day: lag, latency, and the log that each replication slot retains.

import { get } from "../api.js";
import { timeGraph } from "../charts.js";
import { h } from "../dom.js";
import { bytes, duration, milliseconds, number } from "../format.js";
import { flowEnd, flowTitle } from "../names.js";
import { refresh } from "../router.js";
import { card } from "../ui.js";

const SPANS = { Week: { hours: 168, step_minutes: 60 }, Day: { hours: 24, step_minutes: 15 } };
const KEPT_MS = 60_000; // the hub adds to its history once a minute
// The tops of an axis, whose halves are round too.
const TIME_TOPS = [0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 4, 10, 20, 40, 60, 240, 600, 1200, 2400, 3600, 14_400, 43_200, 86_400];
const roundTime = (seconds) => TIME_TOPS.find((top) => top >= seconds) ?? 4 * 86_400 * Math.ceil(seconds / (4 * 86_400));
const roundCount = (value) => [2, 4, 6, 8, 10].map((each) => each * 10 ** Math.floor(Math.log10(value || 1))).find((top) => top >= value);
const roundBytes = (value) => 2 ** Math.ceil(Math.log2(Math.max(value, 1024)));

let span = "Week", loaded = { key: "", until: 0 };

/** Reading a week takes time, so the page does not wait for it, and is drawn again when it is there. */
function history(query) {
  const key = JSON.stringify(query);
  if (loaded.key !== key) loaded = { key, until: 0 };
  if (performance.now() >= loaded.until) {
    const mine = Object.assign(loaded, { until: Infinity });
    get("hub/trends", query)
      .then((trends) => Object.assign(mine, { trends, error: null }), (error) => Object.assign(mine, { error }))
      .then(() => {
        mine.until = performance.now() + KEPT_MS;
        refresh();
      });
  }
  return loaded;
}

/** A line for each system and direction, or for each flow of one `system`. */
export function trendsCard(bucket, system = "") {
  const { trends, error } = history({ ...SPANS[span], system, bucket });
  const choose = (name) => () => {
    span = name;
    refresh();
  };
  const buttons = Object.keys(SPANS).map((name) => h("button.small", { onclick: choose(name), "aria-pressed": String(name === span) }, name));
  const body = trends && !error ? graphs(trends, system) : h("p.padded.muted", error ? `The history cannot be read. ${error.message}` : "Loading…");
  return card("History", body, h("div.tools", buttons));
}

function graphs({ times, systems, flows, levels }, system) {
  const rows = (system ? flows : systems).map((row, place) => ({
    ...row, place, title: system ? flowTitle(row.name, row.direction) : flowEnd(row.name, row.direction),
  }));
  const graph = (title, some, figure, format, top) => {
    const lines = some.map((row) => ({ name: row.title, place: row.place, values: row[figure], limit: row.limit }));
    return timeGraph(title, times, lines, { format, top });
  };
  const slots = levels.filter(({ kind }) => kind === "slot").map(({ owner, name, used, limit }) => ({
    title: `${owner} (${name})`, place: Math.max(rows.findIndex((row) => row.name === owner), 0), used, limit: limit.findLast((each, at) => used[at] != null),
  }));
  const written = rows.filter((row) => row.direction === "out"); // only their latency is from source to target
  return h("div.graphs",
    graph("Lag", rows, "lag", number, roundCount),
    graph("Age of the backlog", rows, "lag_seconds", duration, (seconds) => roundTime(Math.max(seconds, 2))),
    written.length > 0 && graph("Latency, p95", written, "p95_ms", milliseconds, (value) => 1000 * roundTime(value / 1000)),
    slots.length > 0 && graph("Retained log", slots, "used", bytes, roundBytes));
}

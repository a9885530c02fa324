// Small SVG charts. They stretch to their box, so their labels are HTML.

import { h } from "./dom.js";
import { number, sum } from "./format.js";
import { term } from "./terms.js";

export function sparkline(values) {
  const top = Math.max(...values) || 1;
  const points = values.map((value, index) => `${(100 * index) / (values.length - 1)},${28 - (25 * value) / top}`);
  return h("svg.sparkline", { viewBox: "0 0 100 30", preserveAspectRatio: "none", "aria-hidden": "true" },
    values.length > 1 && [h("path.area", { d: `M0,30L${points.join("L")}L100,30z` }), h("path.line", { d: `M${points.join("L")}` })]);
}

const COLOURS = 6;

/**
 * A graph over time. Each of `lines` is {name, place, values, limit}, with a value or null for each of `times`. Of many lines,
 * the highest are drawn. The legend has their peaks, so nothing depends on a pointer.
 */
export function timeGraph(title, times, lines, { format, top: roundUp }) {
  const known = lines.filter(({ values }) => values.some((value) => value != null));
  const ranked = known.map((line) => ({ ...line, peak: Math.max(...line.values) })).sort((a, b) => b.peak - a.peak);
  const shown = ranked.slice(0, COLOURS), peak = shown[0]?.peak ?? 0;
  const near = shown.filter(({ limit }) => limit && limit < 4 * peak); // a far limit would flatten the line
  const top = roundUp(Math.max(peak, ...near.map(({ limit }) => limit)));
  const y = (value) => (100 - (100 * value) / top).toFixed(1);
  const colours = coloured(shown), marks = timeMarks(times);
  const entry = (line) => h("li", { class: colours.get(line) }, h("bdi", line.name), " ", h("span.muted",
    line.peak ? `at most ${format(line.peak)}, ${dayAndTime(times[line.values.lastIndexOf(line.peak)])}` : format(0),
    line.limit && `; limit ${format(line.limit)}`));
  const plot = h("svg", { viewBox: `0 0 ${times.length - 1} 100`, preserveAspectRatio: "none", "aria-hidden": "true" },
    h("path.grid", { d: `M0,0H${times.length - 1}M0,50H${times.length - 1}${marks.map(({ at }) => `M${at},0V100`).join("")}` }),
    near.map((line) => h("path.limit", { class: colours.get(line), d: `M0,${y(line.limit)}H${times.length - 1}` })),
    shown.toReversed().map((line) => linePaths(line.values, y, colours.get(line))));
  return h("figure.graph", { "data-key": title }, h("figcaption", term(title)),
    shown.length ? [
      h("div.plot", h("div.axis", [top, top / 2, 0].map((value) => h("span", format(value)))), plot, timeAxis(times, marks)),
      h("ul", shown.map(entry), ranked.length > COLOURS && h("li.muted", `${ranked.length - COLOURS} lower ones are left out.`)),
    ] : h("p.muted", "Nothing has been measured in this time."));
}

/** A line has the colour of its `place`, so that a system looks the same in all graphs, unless a higher line has it. */
function coloured(lines) {
  const taken = new Map();
  for (const line of lines) {
    let colour = line.place % COLOURS;
    while ([...taken.values()].includes(`series-${colour}`)) colour = (colour + 1) % COLOURS;
    taken.set(line, `series-${colour}`);
  }
  return taken;
}

/** A null is a gap in the line, and a value between two gaps is a dot. */
function linePaths(values, y, colour) {
  const points = values.map((value, at) => (value == null ? "" : `${values[at - 1] == null ? "M" : "L"}${at},${y(value)}`));
  const dots = points.filter((point, at) => point.startsWith("M") && values[at + 1] == null);
  return [h("path.line", { class: colour, d: points.join("") }), h("path.dots", { class: colour, d: dots.map((dot) => `${dot}h0`).join("") })];
}

/** The steps at which a day begins in the browser's time zone, or within one day every fourth hour. */
function timeMarks(times) {
  const dates = times.map((time) => new Date(time)), isDay = dates.at(-1) - dates[0] <= 86_400_000;
  const period = (date) => (isDay ? Math.floor(date.getHours() / 4) : date.getDate());
  const label = (date) => date.toLocaleString("en-GB", isDay ? { timeStyle: "short" } : { weekday: "short" });
  return dates.flatMap((date, at) => (at > 0 && period(date) !== period(dates[at - 1]) ? [{ at, label: label(date) }] : []));
}

function timeAxis(times, marks) {
  const share = (at) => (100 * at) / (times.length - 1);
  return h("svg.times", { "aria-hidden": "true" }, marks.map(({ at, label }) => share(at) < 93 && h("text", { x: `${share(at)}%`, y: 14 }, label)));
}

function dayAndTime(time) {
  return new Date(time).toLocaleString("en-GB", { weekday: "short", hour: "2-digit", minute: "2-digit" });
}

const SERIES = ["read", "written", "errors"];

export function legend() {
  return h("span.legend", SERIES.map((name) => h("span", { class: name }, name)));
}

/** One stacked bar for each row, of its `read`, `written` and `errors`. */
export function bars(rows, label) {
  const top = Math.max(...rows.map((row) => sum(SERIES.map((name) => row[name]))), 1);
  const column = (row, index) => {
    const title = `${label(row)}: ${SERIES.map((name) => `${number(row[name])} ${name}`).join(", ")}`;
    let y = 100;
    const parts = SERIES.map((name) => {
      const height = row[name] && Math.max((97 * row[name]) / top, 1);
      return h("rect", { class: name, width: 1, y: (y -= height), height });
    });
    const labelled = (rows.length - 1 - index) % Math.ceil(rows.length / 7) === 0;
    return h("div.bar", { title, role: "img", "aria-label": title },
      h("svg", { viewBox: "0 0 1 100", preserveAspectRatio: "none" }, parts), h("span", labelled && label(row)));
  };
  return h("div.bars", h("div.axis", h("span", number(top)), h("span", "0")), rows.map(column));
}

// Small SVG charts. They stretch to their box, so their labels are HTML.

import { h } from "./dom.js";
import { number, sum } from "./format.js";

export function sparkline(values) {
  const top = Math.max(...values) || 1;
  const points = values.map((value, index) => `${(100 * index) / (values.length - 1)},${28 - (25 * value) / top}`);
  return h("svg.sparkline", { viewBox: "0 0 100 30", preserveAspectRatio: "none", "aria-hidden": "true" },
    values.length > 1 && [h("path.area", { d: `M0,30L${points.join("L")}L100,30z` }), h("path.line", { d: `M${points.join("L")}` })]);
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

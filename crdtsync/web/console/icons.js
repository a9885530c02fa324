// Line icons on a grid of 24 by 24.

import { h } from "./dom.js";

const CIRCLE = "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18z";
const PATHS = {
  overview: "M3 12h4l3-8 4 16 3-8h4",
  records: "M4 5h16v14H4zM4 10h16M4 14.5h16M10 5v14",
  sql: "M5 7l5 5-5 5M12 18h7",
  conflicts: "M12 21v-8M12 13 5 5M12 13l7-8M4 10V4h6M20 10V4h-6",
  letters: "M3 13h5l2 3h4l2-3h5M3 13l3-8h12l3 8v6H3z",
  sagas: "M4 8h15M15 4l4 4-4 4M20 16H5M9 12l-4 4 4 4",
  events: "M13 3 5 14h6l-1 7 8-11h-6z",
  keys: "M8 12a4 4 0 1 0 0 8 4 4 0 0 0 0-8zM11 13l9-9M16 8l3 3",
  node: "M4 4h16v7H4zM4 13h16v7H4zM8 7.5h.01M8 16.5h.01",
  edge: "M4 5h16v11H4zM9 20h6M12 16v4",
  system: "M5 6c0-4 14-4 14 0s-14 4-14 0v12c0 4 14 4 14 0V6M5 12c0 4 14 4 14 0",
  shop: "M5 8h14l1 12H4zM9 11V7a3 3 0 0 1 6 0v4",
  report: "M4 20h16M7 16v-5M12 16V5M17 16V9",
  audit: "M12 3 5 6v6c0 4 3 7 7 9 4-2 7-5 7-9V6zM9 12l2 2 4-4",
  theme: `${CIRCLE}M12 3v18M12 8l5-3M12 13l8-5M12 18l9-5`,
  logout: "M10 4H5v16h5M10 12h10M16 8l4 4-4 4",
  lock: "M5 11h14v9H5zM8 11V8a4 4 0 0 1 8 0v3",
  good: `${CIRCLE}M8 12l3 3 5-6`,
  warn: "M12 4 3 20h18zM12 10v4M12 17h.01",
  bad: `${CIRCLE}M12 8v5M12 16h.01`,
  help: `${CIRCLE}M9.5 9.5a2.5 2.5 0 1 1 3.5 2.3c-.7.4-1 .9-1 1.7M12 17h.01`,
  search: "M11 4a7 7 0 1 0 0 14 7 7 0 0 0 0-14zM16 16l5 5",
};

export function icon(name) {
  return h("svg.icon", { viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: PATHS[name] }));
}

// The sites of a hub that has a node at each. Those that are away come first.

import { h } from "../dom.js";
import { NONE, number } from "../format.js";
import { href } from "../router.js";
import { ago, badge, card, table } from "../ui.js";

const TONES = { running: "good", invited: "" };

/** Nothing for a hub without sites. */
export function sitesCard({ sites = [] }, bucket) {
  const running = sites.filter((site) => site.state === "running");
  const systems = (site) => h("div.chips", site.systems.map((name) => h("a", { href: href("systems", name, { bucket }) }, name)));
  return sites.length > 0 && card("Sites", table([
    ["Site", (site) => site.name],
    ["State", (site) => badge(site.state, TONES[site.state] ?? "warn")],
    ["Systems", systems],
    ["Last contact", (site) => ago(site.last_contact, "never")],
    ["Backlog", (site) => number(site.backlog), "number"],
    ["Release", (site) => site.release ?? NONE],
  ], [...sites.filter((site) => site.state !== "running"), ...running], (site) => site.name),
  h("span.muted", `${running.length} of ${sites.length} running`));
}

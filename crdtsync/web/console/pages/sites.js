// The sites of a hub that has a node at each. Those that need attention come first.

import { h } from "../dom.js";
import { NONE, number } from "../format.js";
import { href } from "../router.js";
import { ago, badge, card, firstOf, table } from "../ui.js";

const TONES = { running: "good", invited: "" };
const SITES_SHOWN = 10;

/** The sites with a problem, then with a warning, each by the length of their absence and then by their backlog. */
function byUrgency(sites, alerts) {
  const alerted = ["problem", "warning"].map((level) => new Set(alerts.filter((alert) => alert.level === level).map((alert) => alert.system)));
  const rank = (site) => [...alerted.map((systems) => site.systems.some((name) => systems.has(name))), site.state !== "running", true].indexOf(true);
  const absence = (site) => (site.state === "running" ? 0 : site.contact_age);
  return sites.toSorted((a, b) => rank(a) - rank(b) || absence(b) - absence(a) || b.backlog - a.backlog);
}

/** Nothing for a hub without sites. */
export function sitesCard({ sites = [], alerts }, bucket) {
  const running = sites.filter((site) => site.state === "running");
  const systems = (site) => h("div.chips", site.systems.map((name) => h("a", { href: href("systems", name, { bucket }) }, name)));
  return sites.length > 0 && card("Sites", firstOf(byUrgency(sites, alerts), SITES_SHOWN, "site", (some) => table([
    ["Site", (site) => site.name],
    ["State", (site) => badge(site.state, TONES[site.state] ?? "warn")],
    ["Systems", systems],
    ["Last contact", (site) => ago(site.last_contact, "never")],
    ["Backlog", (site) => number(site.backlog), "number"],
    ["Release", (site) => site.release ?? NONE],
  ], some, (site) => site.name)),
  h("span.muted", `${running.length} of ${sites.length} running`));
}

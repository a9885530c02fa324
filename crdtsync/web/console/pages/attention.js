// What is wrong, by system and worst first. The flows that have one cause share a line.

import * as cluster from "../cluster.js";
import { h } from "../dom.js";
import { count, listed, sum } from "../format.js";
import { icon } from "../icons.js";
import { flowNamed, flowTitle, withFlowTitles } from "../names.js";
import { href } from "../router.js";
import { card, firstOf, withCode } from "../ui.js";
import { bySeverity } from "./map.js";

const SHOWN_MAX = 3; // findings of one system. The others are a click away
const SYSTEMS_SHOWN = 5;
const OF_FLOW = /^(\S+)(?: \((in|out)\):| is degraded\.| and ([\d,]+ other flows?) are degraded\.) (.*)$/s;
const SEE_PAGE = / ?See: crdtsync hub (status( --all)?|conflicts list|dlq list( --kind report)?)$/; // this page, or the linked one
const PAGES = {
  question: ["conflicts", "Open the conflicts"],
  identity: ["conflicts", "Open the conflicts"],
  dead_letters: ["dead-letters", "Open the dead letters"],
  reports: ["dead-letters", "Open the reports"],
};

/** Each is {tone, condition, system, text, remedy, flows}. Either status may be null. `system` is "" for the hub or the nodes. */
export function findingsOf(status, hub) {
  const { problems, warnings } = status ? cluster.findings(status, hub?.alerts) : { problems: [], warnings: [] };
  const ofNodes = (tone) => (text) => ({ tone, condition: "", system: "", text, remedy: "", flows: [] });
  return [...problems.map(ofNodes("bad")), ...warnings.map(ofNodes("warn")), ...(hub ? ofHub(hub) : [])].sort(bySeverity);
}

function ofHub(hub) {
  const counted = [...paused(hub), ...deadLetters(hub)], causes = new Map();
  for (const { level, condition, system, text: whole, remedy } of hub.alerts) {
    const text = whole.endsWith(remedy) ? whole.slice(0, whole.length - remedy.length).trim() : whole; // the remedy gets its own line
    if (counted.some((finding) => finding.condition === condition)) continue;
    const [, flow, direction, others, reason] = text.match(OF_FLOW) ?? [];
    const cause = { tone: level === "problem" ? "bad" : "warn", condition, system, text: flowNamed(flow) ? reason : text, remedy };
    const key = JSON.stringify(cause);
    if (!causes.has(key)) causes.set(key, { ...cause, flows: [] });
    if (flowNamed(flow)) causes.get(key).flows.push(flowTitle(flow, direction), ...(others ? [others] : []));
  }
  return [...withoutEchoes([...causes.values()]), ...counted];
}

/** While a system is down, its other tasks and its verification quote the error that its flows have. */
function withoutEchoes(findings) {
  const errors = findings.filter(({ tone, flows, text }) => tone === "bad" && flows.length && text);
  const quotes = (finding, error) => finding.system === error.system && finding.text.includes(error.text);
  return findings.filter((finding) => errors.includes(finding) || !errors.some((error) => quotes(finding, error)));
}

function titles(hub, system, matches) {
  return hub.flows.filter((flow) => flow.system === system && matches(flow)).map((flow) => flowTitle(flow.name, flow.direction));
}

function paused(hub) {
  return hub.systems.flatMap(({ name }) => {
    const flows = titles(hub, name, (flow) => flow.state === "paused");
    if (!flows.length || !hub.alerts.some((alert) => alert.condition === "paused" && alert.system === name)) return [];
    const remedy = `Their changes wait until somebody presses Resume for ${name} on the overview.`;
    return [{ tone: "warn", condition: "paused", system: name, text: `Paused: ${listed(flows)}.`, remedy, flows: [] }];
  });
}

/** A letter may belong to no flow, so a system's own count is used. */
function deadLetters(hub) {
  const { remedy } = hub.alerts.find((alert) => alert.condition === "dead_letters") ?? {};
  if (!remedy) return [];
  const elsewhere = hub.dead_letters - sum(hub.systems.map((system) => system.dead_letters));
  return [...hub.systems, { name: "", dead_letters: elsewhere }].filter((each) => each.dead_letters > 0).map(({ name, dead_letters: total }) => ({
    tone: "warn", condition: "dead_letters", system: name, remedy, flows: titles(hub, name, (flow) => flow.dead_letters),
    text: `${count(total, "dead letter")} ${total === 1 ? "waits" : "wait"}.`,
  }));
}

/** Nothing if all is well. */
export function attentionCard(findings, bucket) {
  const group = ([system, own]) => h("li", { "data-key": system },
    system ? h("a", { href: href("systems", system, { bucket }) }, system) : h("span", "General"),
    h("div", own.slice(0, SHOWN_MAX).map((finding) => line(finding, bucket)),
      own.length > SHOWN_MAX && h("details", h("summary", `${own.length - SHOWN_MAX} more`), own.slice(SHOWN_MAX).map((finding) => line(finding, bucket)))));
  const groups = [...Map.groupBy(findings, (each) => each.system)];
  return findings.length > 0 && card("Needs attention", firstOf(groups, SYSTEMS_SHOWN, "system", (some) => h("ul.findings", some.map(group))));
}

function line({ tone, condition, system, text, remedy, flows }, bucket) {
  const [page, label] = PAGES[condition] ?? [];
  const advice = remedy.replace(SEE_PAGE, "");
  const link = page && [" ", h("a", { href: href(page, "", { system: page === "conflicts" ? "" : system, bucket }) }, label)];
  return h("div.finding", { class: tone }, icon(tone), h("p", withCode(withFlowTitles(text))),
    flows.length > 0 && h("p.muted", `Affects ${listed(flows)}.`), (page || advice) && h("p.muted", withCode(advice), link));
}

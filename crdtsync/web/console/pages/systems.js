// The hub's systems, and a page for each with what is wrong, its graphs, flows, verification, mappings and check.

import { get, post } from "../api.js";
import { h } from "../dom.js";
import { duration, milliseconds, number, perSecond } from "../format.js";
import { flowTitle, tableName } from "../names.js";
import { href, refresh } from "../router.js";
import { action, ago, back, badge, card, empty, facts, heading, table } from "../ui.js";
import { attentionCard, findingsOf } from "./attention.js";
import { FLOW_COLUMNS, flowControls, flowStatus, lettersLink, measuredFlows } from "./flows.js";
import { backlog, bySeverity, flowState } from "./map.js";
import { policy } from "./record.js";
import { schedulesCard } from "./schedules.js";
import { trendsCard } from "./trends.js";
import { verificationTable } from "./verification.js";

const LEVELS = { ok: "good", warning: "warn", error: "bad" };
const DIRECTIONS = { in: "read from the system", out: "written to the system", both: "read and written" };
const OPEN_MAPPINGS_MAX = 3;
const FOLDED_ROWS = 3; // as in pages.css
const RUNNING = {};
const unfolded = new Set();
const checks = new Map(); // the last check of each system in this tab: {time, findings}, or RUNNING

export async function systems({ id, hub: { bucket }, may }) {
  const [{ items }, status, activity] = await Promise.all(["systems", "status", "activity"].map((path) => get(`hub/${path}`, { bucket })));
  const worstFirst = (a, b) => bySeverity({ tone: flowState(a)[1] }, { tone: flowState(b)[1] });
  const flows = measuredFlows(status, activity).sort(worstFirst), findings = findingsOf(null, status);
  const all = items.map((system) => ({
    ...status.systems.find((each) => each.name === system.name), ...system,
    running: flows.filter((flow) => flow.system === system.name),
    findings: findings.filter((finding) => finding.system === system.name),
  }));
  const toneOf = (system) => system.findings[0]?.tone ?? "good";
  if (!id) return list(all.toSorted((a, b) => bySeverity({ tone: toneOf(a) }, { tone: toneOf(b) })), bucket);
  const system = all.find((each) => each.name === id);
  return [
    back("Systems", href("systems", "", { bucket })),
    system ? detail(system, bucket, may("hub.operate")) : card("", empty("search", "The hub has no such system")),
  ];
}

function states(system) {
  return h("div.chips", [...new Map(system.running.map(flowState))].map(([state, tone]) => badge(state, tone)));
}

function list(all, bucket) {
  return [
    heading("Systems", "The databases, shops and other systems of the hub file."),
    card("", table([
      ["System", (system) => h("a", { href: href("systems", system.name, { bucket }) }, system.name)],
      ["Type", (system) => system.type],
      ["State", states],
      ["Tables", (system) => [...new Set(system.flows.map((flow) => tableName(flow.entity)))].join(", ")],
      ["Node", (system) => system.node || "none"],
      ["Lag", (system) => number(backlog(system, system.running)), "number"],
      ["Dead letters", (system) => number(system.dead_letters), "number"],
    ], all, (system) => system.name)),
  ];
}

function detail(system, bucket, mayOperate) {
  const link = (page, label) => h("a.button", { href: href(page, "", { system: system.name, bucket }) }, label);
  const place = system.node ? `It runs on ${system.node}.` : "No node runs it.";
  return [
    heading(system.name, `Type ${system.type}. ${place}`, link("events", "Events"), link("conflicts", "Conflicts"), link("dead-letters", "Dead letters")),
    attentionCard(system.findings, bucket),
    checkCard(system.name, bucket, mayOperate),
    trendsCard(bucket, system.name),
    card("Flows", foldable(`flows/${system.name}`, system.running.length, table([
      ...FLOW_COLUMNS,
      ["State", flowStatus],
      ["Rate", (flow) => perSecond(flow.rate), "number"],
      ["Latency, p95", (flow) => milliseconds(flow.p95), "number"],
      ["Freshness", (flow) => duration(flow.freshness), "number"],
      ["Lag", (flow) => number(flow.lag), "number"],
      ["Dead letters", (flow) => lettersLink(flow, bucket), "number"],
      ...(mayOperate ? [["Actions", (flow) => flowControls(flow, system.running, bucket), "actions"]] : []),
    ], system.running, (flow) => flow.id)), h("span.muted", "Each table on its way from the system to the hub, or back.")),
    schedulesCard(system.running),
    card("Verification", foldable(`verification/${system.name}`, system.running.length, verificationTable(system.running, bucket, mayOperate)),
      h("span.muted", "The hub compares the system with its own records, and repairs what differs.")),
    card("Mappings", system.flows.map((flow) => mapping(flow, bucket, system.flows.length <= OPEN_MAPPINGS_MAX))),
  ];
}

/** On a phone, where each row is a block, only the first rows of the table show at first. Those are the worst. */
function foldable(key, rows, content) {
  const isFolded = rows > FOLDED_ROWS && !unfolded.has(key);
  const onclick = () => {
    unfolded.add(key);
    refresh();
  };
  return h("div", { class: isFolded && "folded" }, content, isFolded && h("div.more", h("button.small", { onclick }, `Show all ${rows}`)));
}

function checkCard(name, bucket, mayOperate) {
  const key = JSON.stringify([bucket, name]), last = checks.get(key);
  const onclick = action(async () => {
    checks.set(key, RUNNING);
    refresh();
    try {
      const { items } = await post(`hub/systems/${encodeURIComponent(name)}/check`, null, { bucket });
      checks.set(key, { time: new Date(), findings: items });
    } catch (error) {
      checks.delete(key);
      throw new Error(`The check did not finish. ${error.message} ${error.hint}`);
    }
  });
  const button = mayOperate && h("button.small", { onclick, "aria-disabled": last === RUNNING && "true" }, "Run check");
  if (last === RUNNING) return card("Check", h("p.padded.muted", `Checking ${name}…`), h("div.tools", button));
  const findings = last && table([
    ["Level", (row) => badge(row.level, LEVELS[row.level])],
    ["Finding", (row) => row.message, "wider"],
    ["Where", (row) => h("span.mono", { title: row.where }, row.where.split("/").at(-1))],
  ], last.findings);
  const about = "A check connects to the system and tests its settings and permissions. It changes nothing.";
  return card("Check", findings || h("p.padded.muted", about, !mayOperate && " It needs the permission hub.operate."),
    h("div.tools", last && h("span.muted", ago(last.time)), button));
}

function mapping(flow, bucket, open) {
  const code = (text) => text && h("code", text);
  const use = (row) => [row.read && "read", row.written && "written"].filter(Boolean).join(" and ") || "left out";
  const title = `Mapping of ${flowTitle(flow.name)}`;
  return h("details.mapping", { "data-key": title, open }, h("summary", title, " ", h("span.muted", DIRECTIONS[flow.direction])), [
    facts({
      Table: h("a", { href: href("records", flow.entity, { bucket }) }, tableName(flow.entity)),
      "In the system": code(flow.resource),
      Key: code(flow.key.join(", ")),
      "One record for each": code([flow.each].flat().join(", ")),
      "Books movements of": code(flow.movements),
      "Only where": code(flow.where),
      Transform: code(flow.transform),
      "Transform out": code(flow.transform_out),
      "Creates records": !flow.creates && "no",
      "Passes deletions": !flow.deletes && "no",
      "In commands": code(flow.name),
      Fields: flow.by_name && "They have the same names on both sides. Only those with settings of their own are listed.",
    }),
    flow.mapping.length > 0 && table([
      ["Field", (row) => [row.field, row.pii && [" ", badge("personal", "")]]],
      ["In the system", (row) => code(row.expression), "wide"],
      ["Use", use],
      ["Type", (row) => row.type],
      ["Policy", (row) => policy(row.order.length ? `${row.merge}: ${row.order.join(" > ")}` : row.merge)],
    ], flow.mapping, (row) => row.field),
  ]);
}

// The overview: what is wrong, then each system, the key figures, the last week and the map. A system's page has its flows.

import { get } from "../api.js";
import { sparkline } from "../charts.js";
import * as cluster from "../cluster.js";
import { h } from "../dom.js";
import { bytes, count, duration, milliseconds, number, perSecond, sum } from "../format.js";
import { flowTitle, withFlowTitles } from "../names.js";
import { Rates } from "../rates.js";
import { href } from "../router.js";
import { ago, badge, card, firstOf, heading, table, tile } from "../ui.js";
import { attentionCard, findingsOf } from "./attention.js";
import { partitionNote, subject } from "./conflict.js";
import { derivedCard } from "./derived.js";
import { measuredFlows } from "./flows.js";
import { backlog, map } from "./map.js";
import { schedulesCard } from "./schedules.js";
import { sitesCard } from "./sites.js";
import { systemRows } from "./system_rows.js";
import { trendsCard } from "./trends.js";

const QUESTIONS_MAX = 6;
const COPIES_SHOWN = 10;
const rates = new Rates();

export async function overview({ query: { bucket }, hub: known, may }) {
  const [status, hub, activity] = await Promise.all([
    may("cluster.view") ? get("status") : null, known && get("hub/status", { bucket }), known && get("hub/activity", { bucket }),
  ]);
  const questions = hub?.open_conflicts ? await get("hub/conflicts", { status: "open", flows_only: true, limit: QUESTIONS_MAX, bucket }) : null;
  rates.add({ events: Object.fromEntries(Object.entries(status?.buckets ?? {}).map(([name, each]) => [name, each.events])) });
  const flows = hub && measuredFlows(hub, activity);
  const members = (status ? cluster.members(status) : []).filter((member) => member.self || ["member", "joining"].includes(member.state))
    .map((member) => asSite(member, hub));
  const edges = status ? cluster.edges(status) : [];
  const view = { status, members, edges, hub, activity, flows, bucket, eventRate: rates.of("events"), mayOperate: may("hub.operate") };
  const findings = findingsOf(status, hub), worst = findings[0]?.tone;
  return [
    heading("Overview", inventory(view),
      hub && queueLinks(hub, bucket),
      badge({ bad: "Failing", warn: "Degraded" }[worst] ?? "Healthy", worst ?? "good")),
    attentionCard(findings, bucket),
    questions?.items.length > 0 && card("Waiting for a decision", questionTable(questions.items, bucket),
      questions.cursor && h("a", { href: href("conflicts", "", { bucket }) }, "Show all")),
    hub?.first_copy?.length > 0 && card("First copy", firstOf(hub.first_copy, COPIES_SHOWN, "stage", copyTable)),
    hub && sitesCard(hub, bucket),
    hub && card("Systems", systemRows(view, findings)),
    h("div.tiles", { "data-key": "tiles" }, hub ? hubTiles(view) : storeTiles(view), lagTile(view)),
    hub && trendsCard(known.bucket),
    status && card(hub ? "Map" : "Nodes", map(view), h("span.muted", `as seen from ${status.node}`)),
    hub && derivedCard(flows, bucket),
    hub && schedulesCard(flows),
  ];
}

/** Such as "3 nodes, 2 edge nodes and 3 systems". */
function inventory({ status, members, edges, hub }) {
  const parts = [
    status && count(members.length, "node"),
    edges.length > 0 && count(edges.length, "edge node"),
    hub && count(hub.systems.length, "system"),
  ];
  return new Intl.ListFormat("en-GB").format(parts.filter(Boolean));
}

function queueLinks(hub, bucket) {
  return [["conflicts", hub.open_conflicts, "open conflict"], ["dead-letters", hub.dead_letters, "dead letter"]].map(
    ([page, total, noun]) => total > 0 && h("a.button", { href: href(page, "", { bucket }) }, count(total, noun)));
}

function questionTable(rows, bucket) {
  const waiting = (row) => row.effects.length ? sum(row.effects.map((effect) => effect.rows)) : null;
  const review = (row) => h("a.button.small", { href: href("conflicts", row.id, { bucket }), "aria-label": `Review ${subject(row)}` }, "Review");
  return table([
    ["Flow", (row) => [flowTitle(row.flow), partitionNote(row)]],
    ["What happened", (row) => withFlowTitles(row.cause)],
    ["Rows", (row) => number(waiting(row)), "number"],
    ["Opened", (row) => ago(row.time)],
    ["Actions", review, "actions"],
  ], rows, (row) => row.id);
}

function copyTable(stages) {
  const name = (stage) => `${stage.direction === "in" ? "Reading" : "Writing"} ${stage.system}`;
  const bar = (stage) => h("progress", { "aria-label": name(stage), ...(stage.total && { max: stage.total, value: stage.done }) });
  return table([
    ["Stage", name],
    ["Progress", bar],
    ["Rows", (stage) => number(stage.done) + (stage.total == null ? "" : ` of about ${number(stage.total)}`), "number"],
    ["Rate", (stage) => perSecond(stage.per_second), "number"],
    ["Time left", (stage) => duration(stage.seconds_left), "number"],
  ], stages, name);
}

function tracked(label, figure, format, detail, tone) {
  return tile(label, format(figure), detail, { tone, chart: sparkline(rates.track(label, figure)) });
}

function hubTiles({ flows, activity: { recent } }) {
  const [read, written] = ["in", "out"].map((way) => sum(flows.filter((flow) => flow.direction === way).map((flow) => flow.rate)));
  const stalest = flows.filter((flow) => flow.freshness != null).sort((a, b) => b.freshness - a.freshness)[0];
  return [
    tracked("Throughput", read + written, perSecond, `${number(read)} read, ${number(written)} written`),
    tracked("Latency, p95", recent.p95_ms, milliseconds,
      recent.p50_ms == null ? "no recent deliveries" : `source to target; median ${milliseconds(recent.p50_ms)}`,
      recent.p95_ms > 1000 && "warn"),
    tracked("Freshness", stalest?.freshness, duration, stalest ? `furthest behind: ${flowTitle(stalest.name, stalest.direction)}` : "no flow runs"),
  ];
}

function storeTiles({ status: { storage }, members, eventRate }) {
  const down = members.filter((member) => member.condition === "down").length;
  return [
    tracked("Throughput", eventRate, perSecond, "events written or received"),
    tracked("Nodes up", members.length - down, (up) => `${up} of ${members.length}`, down ? `${down} unreachable` : "all reachable", down && "bad"),
    tracked("Rows", storage.rows, number, `${bytes(storage.table_bytes)} on disk`),
  ];
}

/** A site's lag is the changes that wait for it. The events that its node lacks include the hub's own bookkeeping. */
function asSite(member, hub) {
  const site = !member.self && hub?.sites?.find((each) => each.name === member.name);
  return site ? { ...member, lag: site.backlog, isSite: true } : member;
}

function lagTile({ members, hub, flows }) {
  const others = members.filter((member) => !member.isSite); // the flows count what waits for a site
  const nodes = Math.max(0, ...others.map((member) => member.lag ?? 0));
  const backlogs = hub?.systems.map((system) => backlog(system, flows)) ?? [], queued = sum(backlogs);
  if (backlogs.includes(null) && !(nodes + queued)) return tracked("Lag", null, number, "unknown while a flow does not run");
  const stuck = members.some((member) => member.lag && member.condition !== "up");
  const detail = flows ? (others.length > 1 ? `${number(queued)} wait in flows, ${number(nodes)} for nodes` : "changes that wait") : "events that the slowest node lacks";
  return tracked("Lag", nodes + queued, number, detail, stuck && "warn");
}

// The overview: health, key figures, the map, and the hub's flows with their controls.

import { get, post } from "../api.js";
import { bars, legend, sparkline } from "../charts.js";
import * as cluster from "../cluster.js";
import { h } from "../dom.js";
import { bytes, count, duration, milliseconds, number, percent, perSecond, sum } from "../format.js";
import { flowTitle, withFlowTitles } from "../names.js";
import { Rates } from "../rates.js";
import { href } from "../router.js";
import { action, ago, badge, card, heading, notice, table, tile, toast } from "../ui.js";
import { partitionNote, subject } from "./conflict.js";
import { derivedCard } from "./derived.js";
import { FLOW_COLUMNS, flowControls, flowStatus, lettersLink } from "./flows.js";
import { backlog, map } from "./map.js";
import { schedulesCard } from "./schedules.js";

const FINDINGS_MAX = 6;
const rates = new Rates();

export async function overview({ query: { bucket }, hub: known, may }) {
  const [status, hub, activity] = await Promise.all([
    may("cluster.view") ? get("status") : null, known && get("hub/status", { bucket }), known && get("hub/activity", { bucket }),
  ]);
  const questions = hub?.open_conflicts ? await get("hub/conflicts", { status: "open", flows_only: true, limit: FINDINGS_MAX, bucket }) : null;
  const measured = new Map(activity?.flows.map((row) => [`${row.direction}/${row.flow}`, row]));
  rates.add({
    events: Object.fromEntries(Object.entries(status?.buckets ?? {}).map(([name, each]) => [name, each.events])),
    ...Object.fromEntries([...measured].map(([id, row]) => [id, row.by_minute])),
  });
  const flows = hub?.flows.map((flow) => {
    const id = `${flow.direction}/${flow.name}`;
    return { ...flow, id, rate: rates.of(id) ?? measured.get(id)?.per_second ?? 0, p95: measured.get(id)?.p95_ms };
  });
  const members = (status ? cluster.members(status) : []).filter((member) => member.self || ["member", "joining"].includes(member.state));
  const edges = status ? cluster.edges(status) : [];
  const view = { status, members, edges, hub, activity, flows, bucket, eventRate: rates.of("events"), mayOperate: may("hub.operate") };
  const { problems, warnings } = status ? cluster.findings(status) : { problems: [], warnings: [] };
  problems.push(...(hub?.problems ?? []));
  warnings.push(...(hub?.warnings.filter((text) => !text.startsWith("Dead letters")) ?? []));
  return [
    heading("Overview", inventory(view),
      hub && queueLinks(hub, bucket),
      problems.length ? badge("Failing", "bad") : warnings.length ? badge("Degraded", "warn") : badge("Healthy", "good")),
    list("bad", problems),
    list("warn", warnings),
    questions?.items.length > 0 && card("Waiting for a decision", questionTable(questions.items, bucket),
      questions.cursor && h("a", { href: href("conflicts", "", { bucket }) }, "Show all")),
    hub?.first_copy?.length > 0 && card("First copy", copyTable(hub.first_copy)),
    h("div.tiles", { "data-key": "tiles" }, hub ? hubTiles(view) : storeTiles(view), lagTile(view)),
    status && card(hub ? "Systems and nodes" : "Nodes", map(view), h("span.muted", `as seen from ${status.node}`)),
    hub && card("Flows", flowTable(view), h("span.muted", "Each table on its way from a system to the hub, or from the hub to a system.")),
    hub && derivedCard(flows, bucket),
    hub && schedulesCard(flows),
    hub && card("Verification", verificationTable(view), h("span.muted", "The hub compares each system with its own records, and repairs what differs.")),
    hub && card("Last 30 minutes", bars(activity.minutes, (row) => row.minute.slice(11, 16)), legend()),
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

function list(tone, texts) {
  const more = texts.length - FINDINGS_MAX;
  return texts.length > 0 &&
    notice(tone, texts.slice(0, FINDINGS_MAX).map((text) => h("p", withFlowTitles(text))), more > 0 && h("p", `And ${more} more.`));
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

function lagTile({ members, hub, flows }) {
  const nodes = Math.max(0, ...members.map((member) => member.lag ?? 0));
  const queued = sum(hub?.systems.map((system) => backlog(system, flows)) ?? []);
  const stuck = members.some((member) => member.lag && member.condition !== "up");
  const detail = flows ? (members.length > 1 ? `${number(queued)} wait in flows, ${number(nodes)} for nodes` : "changes that wait") : "events that the slowest node lacks";
  return tracked("Lag", nodes + queued, number, detail, stuck && "warn");
}

function flowTable({ flows, bucket, mayOperate }) {
  return table([
    ...FLOW_COLUMNS,
    ["State", flowStatus],
    ["Rate", (flow) => perSecond(flow.rate), "number"],
    ["Latency, p95", (flow) => milliseconds(flow.p95), "number"],
    ["Freshness", (flow) => duration(flow.freshness), "number"],
    ["Lag", (flow) => number(flow.lag), "number"],
    ["Dead letters", (flow) => lettersLink(flow, bucket), "number"],
    ...(mayOperate ? [["Actions", (flow) => flowControls(flow, bucket), "actions"]] : []),
  ], flows, (flow) => flow.id);
}

function verificationTable({ flows, bucket, mayOperate }) {
  const state = ({ verification }) => {
    if (!verification) return h("span.muted", "not possible");
    if (verification.state === "decision") return [badge("decision"), " ", h("a", { href: href("conflicts", "", { bucket }) }, "Decide")];
    return [badge(verification.state), verification.detail && h("p.muted", verification.detail)];
  };
  const waiting = ({ source_backlog: found }) => {
    if (!found) return number(null);
    const amount = found.unit === "bytes" ? bytes(found.size) : `${number(found.size)} ${found.unit}`;
    return found.size && found.seconds ? `${amount}, ${duration(found.seconds)}` : amount;
  };
  return table([
    ...FLOW_COLUMNS,
    ["State", state],
    ["Last verified", (flow) => ago(flow.verification?.last, flow.verification ? "never" : undefined)],
    ["Records", (flow) => number(flow.verification?.records), "number"],
    ["Agreed", (flow) => percent(flow.verification?.agreed), "number"],
    ["Repaired", (flow) => number(flow.verification?.repaired), "number"],
    ["Source backlog", waiting, "number"],
    ...(mayOperate ? [["Actions", (flow) => flow.verification && verifyButton(flow, bucket), "actions"]] : []),
  ], flows, (flow) => flow.id);
}

function verifyButton({ name, direction }, bucket) {
  const onclick = action(async () => {
    await post(`hub/flows/${encodeURIComponent(name)}/verify`, null, { wait: 0, bucket });
    toast("good", `The verification of ${flowTitle(name, direction)} is queued.`);
  });
  return h("button.small", { onclick, "aria-label": `Verify ${flowTitle(name, direction)}` }, "Verify");
}

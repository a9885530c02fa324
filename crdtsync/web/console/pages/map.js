// The overview's map: the hub's systems, this node, the other members and the edge nodes, joined by wires.

import { h } from "../dom.js";
import { count, duration, number, perSecond, sum } from "../format.js";
import { icon } from "../icons.js";
import { href } from "../router.js";
import { badge, toneOf } from "../ui.js";

const PEERS_MAX = 6;
const SYSTEMS_MAX = 8;
const EDGES_MAX = 3; // with a box each; more share one
const SEVERITY = ["bad", "warn", "good", ""];

export function flowState(flow) {
  if (flow.state === "running" && flow.degraded.length) return ["degraded", "warn"];
  return flow.state === "open" ? ["breaker open", "bad"] : [flow.state, toneOf(flow.state)];
}

export function bySeverity(a, b) {
  return SEVERITY.indexOf(a.tone) - SEVERITY.indexOf(b.tone);
}

/** Systems with a `tone`, the worst first. Of many sites, they follow the office's, so that those stay in sight. */
export function worstFirst(systems, { sites = [], systems: [first] }) {
  const atBranches = new Set(sites.length > SYSTEMS_MAX ? sites.filter((site) => !site.systems.includes(first.name)).flatMap((site) => site.systems) : []);
  return systems.toSorted((a, b) => atBranches.has(a.name) - atBranches.has(b.name) || bySeverity(a, b));
}

/** A system's inbound flows share one inbox, which counts once. It is null, and not 0, while a flow's lag is unknown. */
export function backlog(system, flows) {
  const own = flows.filter((flow) => flow.system === system.name);
  const known = system.inbox + sum(own.filter((flow) => flow.direction === "out").map((flow) => flow.lag));
  return known || !own.some((flow) => flow.lag == null) ? known : null;
}

function systemBox(system, flows, bucket, here) {
  const own = flows.filter((flow) => flow.system === system.name);
  const states = own.map(flowState).map(([state, tone]) => ({ state, tone })).sort(bySeverity);
  const rate = (direction) => sum(own.filter((flow) => flow.direction === direction).map((flow) => flow.rate));
  const type = system.type.split(":").at(-1);
  return {
    state: "idle", tone: "", ...states[0],
    name: system.name, detail: system.node === here ? type : system.node ? `${type} on ${system.node}` : "no node runs it",
    symbol: ["shopify", "woocommerce"].includes(type) ? "shop" : "system",
    target: href("systems", system.name, { bucket }),
    figures: { read: perSecond(rate("in")), written: perSecond(rate("out")), lag: number(backlog(system, flows)) },
    wires: ["in", "out"].filter((way) => own.some((flow) => flow.direction === way))
      .map((way) => ({ moving: rate(way) > 0, reverse: way === "out" })),
  };
}

function peerBox(member, writing) {
  const { name, condition, peer } = member;
  const delay = condition === "down" ? { silent: duration(member.silence) } : condition === "lagging" && { for: duration(peer.lag_seconds) };
  return {
    name, state: condition, tone: toneOf(condition), detail: member.address ?? "", symbol: "node", target: href("members"),
    figures: { lag: number(member.lag), ...delay },
    wires: bothWays(writing && condition === "up"),
  };
}

/** Being offline is normal for an edge node, so it gets no warning colour. */
function edgeBox({ name, online, expires_in: leaseLeft }, writing) {
  return {
    name, state: online ? "online" : "offline", tone: online ? "good" : "", detail: "edge node", symbol: "edge", target: href("members"),
    figures: online ? {} : { "lease left": duration(leaseLeft) },
    wires: bothWays(writing && online),
  };
}

function fleetBox(edges, writing) {
  const online = edges.filter((edge) => edge.online).length;
  return {
    name: count(edges.length, "edge node"), state: "", tone: "", detail: "", symbol: "edge", target: href("members"),
    figures: { online: number(online), offline: number(edges.length - online) },
    wires: bothWays(writing && online > 0),
  };
}

function bothWays(moving) {
  return [{ moving, reverse: false }, { moving, reverse: true }];
}

export function figures(entries) {
  return h("span.figures", Object.entries(entries).map(([label, text]) => h("span", `${label} `, h("b", text))));
}

function box(each) {
  return h("a.box", { class: each.tone, href: each.target, "data-key": each.name },
    icon(each.symbol), h("span.name", h("strong", each.name), h("span.muted", each.detail)),
    each.state && badge(each.state, each.tone), Object.keys(each.figures).length > 0 && figures(each.figures));
}

/** Wires between a column of boxes and the centre. Every row is 100 units high. */
function wires(boxes, side) {
  const height = 100 * boxes.length;
  const paths = boxes.flatMap((each, row) => each.wires.map(({ moving, reverse }, index) => {
    const shift = 10 * index - 5 * (each.wires.length - 1);
    const outer = 100 * row + 50 + shift;
    const inner = height / 2 + (row - (boxes.length - 1) / 2) * Math.min(28, 130 / boxes.length) + shift;
    const [from, to] = side === "left" ? [outer, inner] : [inner, outer];
    const d = `M0,${from}C50,${from} 50,${to} 100,${to}`;
    return [h("path.wire", { d, class: each.tone }), moving && h("path.pulse", { d, class: reverse && "reverse" })];
  }));
  return h("svg.wires", { viewBox: `0 0 100 ${height}`, preserveAspectRatio: "none", "aria-hidden": "true" }, paths);
}

function centre(status, hub, rate) {
  const merging = hub?.nodes.find((node) => node.merges)?.name;
  const role = !hub ? "" : merging === status.node ? " · runs the hub" : merging ? ` · hub on ${merging}` : " · no hub is running";
  return h("a.centre", { href: href("members") },
    h("img", { src: "console/logo.svg", alt: "" }), h("strong", status.node), h("span.muted", `this node${role}`),
    figures({ events: perSecond(rate), up: duration(status.up_seconds) }));
}

export function map({ status, members, edges, hub, flows, eventRate, bucket }) {
  const all = hub?.systems.map((system) => systemBox(system, flows, bucket, status.node)) ?? [];
  const systems = all.length > SYSTEMS_MAX ? worstFirst(all, hub).slice(0, SYSTEMS_MAX) : all;
  const writing = eventRate > 0;
  const others = members.filter((member) => !member.self).map((member) => peerBox(member, writing)).sort(bySeverity);
  const devices = edges.length > EDGES_MAX ? [fleetBox(edges, writing)] : edges.map((edge) => edgeBox(edge, writing));
  const peers = [...others.slice(0, PEERS_MAX), ...devices];
  return [
    h("div.map",
      systems.length > 0 && h("div.side", { "data-key": "systems" }, h("div.boxes", systems.map(box)), wires(systems, "left")),
      centre(status, hub, eventRate),
      peers.length > 0 && h("div.side", { "data-key": "peers" }, wires(peers, "right"), h("div.boxes", peers.map(box)))),
    all.length > SYSTEMS_MAX && h("p.more", h("a", { href: href("systems", "", { bucket }) }, count(all.length - SYSTEMS_MAX, "more system"))),
    others.length > PEERS_MAX && h("p.more", h("a", { href: href("members") }, count(others.length - PEERS_MAX, "more member"))),
  ];
}

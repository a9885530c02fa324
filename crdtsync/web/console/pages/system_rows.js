// The overview's row for each system, which sums up its flows.

import { h } from "../dom.js";
import { milliseconds, number, perSecond, sum } from "../format.js";
import { href } from "../router.js";
import { badge, firstOf } from "../ui.js";
import { backlog, bySeverity, figures, flowState, worstFirst } from "./map.js";
import { systemPauseButton } from "./pauses.js";

const SYSTEMS_SHOWN = 10;

/** The systems in the worst state come first. */
export function systemRows({ hub, flows, bucket, mayOperate }, findings) {
  const systems = hub.systems.map((system) => {
    const own = flows.filter((flow) => flow.system === system.name);
    return { ...system, own, ...stateOf(own, findings.find((finding) => finding.system === system.name)) };
  });
  return firstOf(worstFirst(systems, hub), SYSTEMS_SHOWN, "system", (some) => h("ul.system-rows", some.map((system) => h("li", { "data-key": system.name },
    h("div.name", h("a", { href: href("systems", system.name, { bucket }) }, system.name), h("span.muted", system.type.split(":").at(-1))),
    badge(system.state, system.tone),
    figures(figuresOf(system)),
    mayOperate && system.own.length > 0 && systemPauseButton(system, bucket)))));
}

/** That of its worst flow, unless something worse is wrong with the system itself. */
function stateOf(flows, finding) {
  const states = flows.map(flowState).map(([state, tone]) => ({ state, tone }));
  const ofSystem = finding ? [{ state: finding.tone === "bad" ? "failing" : "degraded", tone: finding.tone }] : [];
  return [...states, ...ofSystem].sort(bySeverity)[0] ?? { state: "idle", tone: "" };
}

function figuresOf(system) {
  const { own } = system, [read, written] = ["in", "out"].map((way) => own.filter((flow) => flow.direction === way));
  const tables = (flows) => new Set(flows.map((flow) => flow.entity)).size;
  const rate = (flows) => perSecond(sum(flows.map((flow) => flow.rate)));
  const latencies = written.map((flow) => flow.p95).filter((p95) => p95 != null);
  const verifiable = own.filter((flow) => flow.verification && flow.verification.state !== "off");
  const unverified = verifiable.filter((flow) => flow.verification.state !== "verified");
  return {
    tables: number(tables(own)),
    ...(read.length && { read: rate(read) }),
    ...(written.length && { written: rate(written) }),
    lag: number(backlog(system, own)),
    ...(latencies.length && { latency: milliseconds(Math.max(...latencies)) }),
    ...(verifiable.length && { verified: `${tables(verifiable) - tables(unverified)} of ${tables(verifiable)}` }),
  };
}

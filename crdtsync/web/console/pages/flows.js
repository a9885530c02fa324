// The cells of a flow's row, on the overview and on a system's page.

import { post } from "../api.js";
import { h } from "../dom.js";
import { number } from "../format.js";
import { href } from "../router.js";
import { action, badge, confirm, toast } from "../ui.js";
import { flowState } from "./map.js";

export function flowStatus(flow) {
  return [
    badge(...flowState(flow)), flow.dry_run && badge("dry run"),
    flow.backfill?.state === "running" && badge(`backfill: ${number(flow.backfill.done)}`, "warn"),
    flow.error && h("p.error", flow.error),
  ];
}

export function lettersLink(flow, bucket) {
  return flow.dead_letters ? h("a", { href: href("dead-letters", "", { flow: flow.name, bucket }) }, number(flow.dead_letters)) : "0";
}

export function flowControls({ name, direction, state }, bucket) {
  const send = (verb, query) => post(`hub/flows/${encodeURIComponent(name)}/${verb}`, null, { ...query, bucket });
  const [verb, label] = state === "paused" ? ["resume", "Resume"] : ["pause", "Pause"];
  const toggle = action(async () => toast("good", `${label}d ${(await send(verb)).flows.join(", ") || name}.`));
  const backfill = action(async () => {
    const effect = direction === "in" ? "reads every record from the system" : "writes every record to the system";
    if (!(await confirm(`Backfill ${name}?`, `The hub ${effect} again.`, "Backfill"))) return;
    await send("backfill", { direction });
    toast("good", `The backfill of ${name} is queued.`);
  });
  return [
    h("button.small", { onclick: toggle, "aria-label": `${label} ${name} (${direction})` }, label),
    h("button.small", { onclick: backfill, "aria-label": `Backfill ${name} (${direction})` }, "Backfill"),
  ];
}

// The last and the next run of the flows that have a schedule.

import { h } from "../dom.js";
import { ago, badge, card, table } from "../ui.js";

const TONES = { done: "good", running: "good", due: "warn", failed: "bad" };

/** Nothing if no flow has a schedule. */
export function schedulesCard(flows) {
  const scheduled = flows.filter((flow) => flow.schedule);
  const state = ({ schedule }) => [badge(schedule.state, TONES[schedule.state]), schedule.error && h("p.muted", schedule.error)];
  return scheduled.length > 0 && card("Schedules", table([
    ["Flow", (flow) => h("span.mono", flow.name)],
    ["Direction", (flow) => flow.direction],
    ["Schedule", ({ schedule }) => [h("span.mono", schedule.expression), ` ${schedule.time_zone}`]],
    ["Last run", ({ schedule }) => ago(schedule.last_run, "never")],
    ["State", state],
    ["Next run", ({ schedule }) => ago(schedule.next_run)],
  ], scheduled, (flow) => `${flow.direction}/${flow.name}`));
}

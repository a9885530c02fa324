// The last and the next run of the flows that have a schedule.

import { h } from "../dom.js";
import { ago, badge, card, table } from "../ui.js";
import { FLOW_COLUMNS } from "./flows.js";

const TONES = { done: "good", running: "good", due: "warn", failed: "bad" };
const DAYS = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/** Nothing if no flow has a schedule. */
export function schedulesCard(flows) {
  const scheduled = flows.filter((flow) => flow.schedule);
  const state = ({ schedule }) => [badge(schedule.state, TONES[schedule.state]), schedule.error && h("p.muted", schedule.error)];
  const times = ({ schedule: { expression, time_zone: zone } }) => [inWords(expression), h("p.muted", h("code", expression), `, ${zone}`)];
  const run = (name, otherwise) => ({ schedule }) =>
    [ago(schedule[name], otherwise), schedule[name] && h("p.muted", localTime(schedule[name], schedule.time_zone))];
  return scheduled.length > 0 && card("Schedules", table([
    ...FLOW_COLUMNS,
    ["Schedule", times],
    ["Last run", run("last_run", "never")],
    ["State", state],
    ["Next run", run("next_run", "after this one")],
  ], scheduled, (flow) => `${flow.direction}/${flow.name}`));
}

function localTime(instant, timeZone) {
  try {
    return new Date(instant).toLocaleString("sv-SE", { timeZone, dateStyle: "short", timeStyle: "short" }); // as in ISO 8601
  } catch {
    return ""; // the browser does not know the zone
  }
}

/** A common cron expression as a phrase, or "". */
export function inWords(expression) {
  const [minute, hour, day, month, weekday, ...more] = expression.trim().split(/\s+/);
  const isNumber = (text) => /^\d+$/.test(text);
  if (month !== "*" || more.length) return "";
  if (hour === "*" && day === "*" && weekday === "*") {
    const step = minute.match(/^\*\/(\d+)$/)?.[1];
    if (minute === "*" || step === "1") return "Every minute";
    return step && 60 % step === 0 ? `Every ${step} minutes` : isNumber(minute) ? `Every hour at minute ${Number(minute)}` : "";
  }
  if (!isNumber(minute) || !isNumber(hour)) return "";
  const days = weekday !== "*" ? day === "*" && weekdays(weekday) : day === "*" ? "Every day" : isNumber(day) && `On day ${day} of each month`;
  return days ? `${days} at ${hour.padStart(2, "0")}:${minute.padStart(2, "0")}` : "";
}

function weekdays(text) {
  const name = (day) => (/^[0-7]$/.test(day) ? DAYS[day % 7] : DAYS.find((each) => each.slice(0, 3).toUpperCase() === day.toUpperCase()));
  const ranges = text.split(",").map((range) => range.split("-").map(name));
  return ranges.flat().every(Boolean) && `Every ${new Intl.ListFormat("en-GB").format(ranges.map((range) => range.join(" to ")))}`;
}

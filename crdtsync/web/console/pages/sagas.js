// The hub's sagas: how many have each state, at which steps they are, and the oldest that have not ended.

import { get } from "../api.js";
import { h } from "../dom.js";
import { NONE, number } from "../format.js";
import { allEntities, tableName } from "../names.js";
import { href } from "../router.js";
import { ago, badge, card, empty, heading, notice, recordLink, table, tile } from "../ui.js";

const STATES = {
  running: ["Running", "calling their steps"],
  compensating: ["Compensating", "taking their steps back"],
  completed: ["Completed", "all steps were done"],
  compensated: ["Compensated", "all steps were taken back"],
  failed: ["Failed", "a compensation has failed", "bad"],
  held: ["Held", "a person has to decide", "warn"],
  skipped: ["Skipped", "records from before the saga"],
};

export function hasSagas() {
  return allEntities().some((entity) => entity.saga_of);
}

export async function sagas({ hub: { bucket } }) {
  const { sagas: all, flows } = await get("hub/status", { bucket });
  return [
    heading("Sagas", "Calls to services for each new record, which are compensated if a step fails."),
    all.length ? all.map((saga) => section(saga, flows, bucket)) : card("", empty("sagas", "No sagas", "Add [sagas.NAME] to the hub file.")),
  ];
}

function section({ name, entity, states, steps, unfinished, stuck = [], overdue, waiting_for: wait }, flows, bucket) {
  const hasLetters = flows.some((flow) => flow.entity === name && flow.dead_letters > 0);
  const lettersLink = h("a", { href: href("dead-letters", "", { bucket, entity: name }) }, "See its dead letters");
  const counts = Object.entries(STATES).map(([state, [label, detail, tone]]) =>
    tile(label, states[state] === null ? NONE : number(states[state]), detail, { tone: states[state] > 0 ? tone : undefined }));
  const remarks = [
    states.running === null && "No hub has counted these sagas yet.",
    wait && `No saga starts for now. ${wait.reason}`,
    overdue > 0 && `Steps that have timed out, and are repeated because they have no compensation: ${number(overdue)}.`,
    ...stuck.filter(({ doubt }) => doubt).map(({ key, doubt }) => `${doubt} Decide with: crdtsync hub saga retry|skip|compensate ${name}:${key}`),
    hasLetters && states.failed + states.held > 0 && ["Failed and held sagas go on only after a replay. ", lettersLink],
  ].filter(Boolean);
  return [
    h("h2", `${name}, for ${tableName(entity)}`),
    remarks.length > 0 && h("div", { "data-key": `remarks of ${name}` }, notice("warn", remarks.map((remark) => h("p", remark)))),
    h("div.tiles", counts),
    card(`Steps of ${name}`, table([
      ["Step", (step) => step.name],
      ["System", (step) => step.system ?? h("span.muted", "no longer in the file")],
      ["Compensation", (step) => (step.system ? (step.has_compensation ? "yes" : "no") : NONE)],
      ["Running", (step) => number(step.running), "number"],
      ["Compensating", (step) => number(step.compensating), "number"],
    ], steps, (step) => step.name), h("a", { href: href("records", name, { bucket }) }, "All its records")),
    unfinished.length > 0 && card(`Oldest unfinished sagas of ${name}`, table([
      ["Record", (saga) => recordLink(`${entity}:${saga.key}`, bucket)],
      ["State", (saga) => badge(saga.state, saga.state === "running" ? "good" : "warn")],
      ["Step", (saga) => saga.step],
      ["Started", (saga) => ago(saga.started)],
    ], unfinished, (saga) => saga.key)),
  ];
}

// The user's own names for the hub's entities and flows, in place of names such as erp.product.product.

import { get } from "./api.js";

const KEPT_MS = 30_000; // they change only with the hub file or a migration
const DECIMAL = /^-?\d+(\.\d+)?$/;
const PLACES_MAX = 6; // as in a query
let known = { bucket: null, until: 0, entities: new Map(), flows: new Map() };

/** The other functions answer from what this has loaded. Without a hub, every name stays as it is. */
export async function loadNames(hub) {
  const bucket = hub?.bucket;
  if (known.bucket === bucket && performance.now() < known.until) return;
  const items = async (path) => (hub ? (await get(path, { bucket })).items : []);
  const [entities, systems] = await Promise.all([items("hub/entities"), items("hub/systems")]);
  known = {
    bucket, until: performance.now() + KEPT_MS,
    entities: new Map(entities.map((entity) => [entity.name, entity])),
    flows: new Map(systems.flatMap(({ name, flows }) => flows.map((flow) => [flow.name, { ...flow, system: name }]))),
  };
}

export function allEntities() {
  return [...known.entities.values()];
}

export function entityNamed(name) {
  return known.entities.get(name);
}

export function flowNamed(name) {
  return known.flows.get(name);
}

export function tableName(entity) {
  return entityNamed(entity)?.own_name ?? entity;
}

/** What the flow's system calls the table, if that is another name. */
export function otherName(name) {
  const { entity, resource } = flowNamed(name) ?? {};
  return resource && ![entity, tableName(entity)].includes(resource) ? resource : "";
}

/** "from erp" for a flow that reads, "to erp" for one that writes, and "in erp" for both. */
export function flowEnd(system, direction) {
  return `${{ in: "from", out: "to" }[direction] ?? "in"} ${system}`;
}

/** Such as "product from erp". A name that the hub file gives a flow is the user's own, and stays. */
export function flowTitle(name, direction) {
  const flow = flowNamed(name);
  if (!flow || !name.startsWith(`${flow.system}.${flow.entity}`)) return direction ? `${name} (${direction})` : name;
  const other = otherName(name);
  return `${tableName(flow.entity)} ${flowEnd(flow.system, direction ?? flow.direction)}${other && ` (${other})`}`;
}

/** A message of the hub with titles in place of its flows' names. A command in it must still work, so it is left alone. */
export function withFlowTitles(message) {
  const [, prose, command] = message.match(/^(.*?)(\bcrdtsync hub .*)?$/s);
  const titled = (found, name, direction) => (flowNamed(name) ? flowTitle(name, direction) : found);
  const named = prose.replace(/^(?=\S+ is degraded\.)/, "The flow "); // a table's name may be a plural
  return named.replace(/([\w.-]*[\w-])(?: \((in|out)\))?/g, titled) + (command ?? "");
}

/** A field's value with its column's decimal places. The hub stores 3.60 as 3.6 or 3.600 if its source has sent that. */
export function withPlaces(entity, field, content) {
  const places = entityNamed(entity)?.places[field];
  if (!(places <= PLACES_MAX) || !["string", "number"].includes(typeof content) || !DECIMAL.test(content)) return content;
  const [whole, fraction = ""] = String(content).split(".");
  return `${whole}.${fraction.replace(/0+$/, "").padEnd(places, "0")}`.replace(/\.$/, "");
}

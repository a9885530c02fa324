// The key browser. For a record of the hub it explains why each field has its value, and shows its history.

import { get, optional } from "../api.js";
import { h } from "../dom.js";
import { duration } from "../format.js";
import { tableName, withPlaces } from "../names.js";
import { href } from "../router.js";
import { back, badge, card, empty, field, filters, heading, json, pager, select, table, value } from "../ui.js";
import { record } from "./record.js";
import { timeline } from "./timeline.js";

const PAGE = 50;
const PREVIEW_FIELDS = 5;
const PREVIEW_CHARACTERS = 120;
const TAGS = ["$decimal", "$datetime", "$date", "$time", "$uuid", "$set"];
const INTERNAL = "~";
const SEALED = "pii:1:"; // how the hub's encrypted personal data starts

/** The buckets that the user can choose from, and the one to show. */
export async function bucketChoice(query, hub) {
  const { buckets } = await get("buckets");
  const names = buckets.filter((name) => !name.startsWith(INTERNAL));
  const bucket = query.bucket || hub?.bucket || (names.includes("default") ? "default" : names[0]) || "default";
  return { bucket, names: [...new Set([...names, bucket])] };
}

export async function keys({ id, query, hub, may }) {
  const { bucket, names } = await bucketChoice(query, hub);
  return id ? detail(id, { ...query, bucket }, hub?.bucket === bucket, may("hub.operate")) : list(query, bucket, names);
}

async function list({ prefix = "", cursor }, bucket, names) {
  const found = await get("objects", { bucket, prefix, cursor, limit: PAGE });
  const rows = found.objects.filter((row) => prefix || !row.key.startsWith(`${INTERNAL}hub/`));
  const columns = [
    ["Key", (row) => h("a.mono", { href: href("keys", row.key, { bucket }) }, row.key)],
    ["Type", (row) => badge(row.type, "")],
    ["Value", preview, "wider"],
  ];
  const hidden = rows.length < found.objects.length;
  const nothing = prefix ? empty("search", "No key starts with this prefix") : empty("keys", "This bucket has no keys");
  return [
    heading("Keys", "Everything that this node stores, by its key, updated live. Records shows the same as tables."),
    filters(field("prefix", "Key prefix"), select("bucket", "Bucket", names, bucket)),
    card("", rows.length ? table(columns, rows, (row) => `${row.type}/${row.key}`) : nothing),
    hidden && h("p.muted", "The hub's own keys, which start with ~hub/, are not listed. Search by prefix for them, or for keys that sort after them."),
    pager(hidden ? null : found.cursor),
  ];
}

/** For a preview: personal data masked, and a value such as {"$decimal": "1.50"} without its tag. */
function plain(content) {
  if (typeof content === "string" && content.startsWith(SEALED)) return "***";
  return TAGS.map((tag) => content?.[tag]).find((inner) => inner != null) ?? content;
}

function preview(row) {
  const short = (content) => {
    const text = JSON.stringify(plain(content));
    return text.length > PREVIEW_CHARACTERS ? h("bdi.value.literal", `${text.slice(0, PREVIEW_CHARACTERS)}…`) : value(plain(content));
  };
  if (row.omitted) return h("span.muted", "too large to show");
  if (row.type !== "map") return short(row.value);
  const fields = Object.entries(row.value);
  return h("div.chips",
    fields.slice(0, PREVIEW_FIELDS).map(([name, content]) =>
      h("span.chip", h("span.muted", name), short(withPlaces(row.key.split(":")[0], name, plain(content))))),
    fields.length > PREVIEW_FIELDS && h("span.muted", `and ${fields.length - PREVIEW_FIELDS} more`));
}

async function detail(key, query, inHub, mayUndo) {
  const { bucket } = query;
  const why = inHub && key.includes(":") && (await optional(get(`hub/why/${encodeURIComponent(key)}`, { bucket })));
  if (why && `${why.entity}:${why.key}` === key) {
    const top = back(tableName(why.entity), href("records", why.entity, { bucket }));
    return [top, record(key, why, bucket), await timeline(key, why.version, query, mayUndo)];
  }
  const object = await get(`keys/${encodeURIComponent(key)}`, { bucket });
  return [
    back("Keys", href("keys", "", { bucket })),
    heading(key, [`In the bucket ${bucket}, updated live.`, object.ttl != null && ` It expires in ${duration(object.ttl)}.`]),
    Object.entries({ [object.type]: object.value, ...object.others }).map(([type, content]) => card(type, json(content))),
  ];
}

// The tables that the user may read, and their columns.

import { get } from "./api.js";
import { KEY, quoted, runQuery } from "./results.js";

export async function tablesOf(bucket) {
  return (await get("tables", { bucket })).items;
}

/**
 * Resolves to {name, title, type, scale, isKey, isPersonal} for each column. `name` is for a query, and `title` for a
 * person; they differ only for a key that is no column. With `complete`, the columns that only later records have are
 * there too, for which the node has to read the whole table.
 */
export async function columnsOf(table, bucket, complete = false) {
  const [described, all] = await Promise.all([
    runQuery(`describe ${quoted(table.name)}`, [], bucket),
    complete && runQuery(`select * from ${quoted(table.name)} limit 0`, [], bucket),
  ]);
  const rows = new Map(described.rows.map((row) => [row.name, row]));
  const further = [...(all ? all.columns : []), ...(table.fields ?? []).map((field) => field.name)];
  const names = [...new Set([...rows.keys(), ...further.filter((name) => name !== KEY)])];
  const column = (name) => {
    const { type = "any", scale = 0, is_key: isKey = false, is_personal: isPersonal = false } = rows.get(name) ?? {};
    return { name, title: name, type, scale, isKey, isPersonal: isPersonal || table.personal.includes(name) };
  };
  if (!rows.has(KEY) || !table.key.length) return names.map(column);
  const fields = names.filter((name) => name !== KEY), inFields = table.key.filter((name) => fields.includes(name));
  if (table.derived && inFields.length === table.key.length) {
    return [...new Set([...table.key, ...fields])].map((name) => ({ ...column(name), isKey: inFields.includes(name) }));
  }
  return [{ ...column(KEY), title: inFields.length ? KEY : table.key.join("/") }, ...fields.map(column)];
}

/** Such as "decimal, 2 places" or "integer, key". */
export function columnNote({ type, scale, isKey, isPersonal }) {
  return [!["any", "other"].includes(type) && type, scale > 0 && `${scale} place${scale === 1 ? "" : "s"}`, isKey && "key", isPersonal && "personal"].filter(Boolean).join(", ");
}

// The SQL page's list of tables. A table's columns are loaded when it is opened.

import { get } from "../api.js";
import { h, patch } from "../dom.js";
import { quoted } from "../results.js";
import { withQuery } from "../router.js";
import { columnNote, columnsOf, tablesOf } from "../tables.js";
import { badge, card } from "../ui.js";

// The words that a query does not take for a name, as in query/expression_parser.py.
const RESERVED = new Set(`all and as between case cast collate cross current_date current_time current_timestamp distinct else escape
  except exists false from full group having in inner intersect is isnull join left limit natural not notnull null on or order right
  select then true union using values when where window with`.split(/\s+/));
const TABLES_TRIED = 10; // for an example, with a request each
const opened = new Set(); // the tables that stay open from one query to the next

/** A name as a person would write it in a query: in quotes only if it needs them. */
function written(name) {
  return /^[a-z_]\w*$/i.test(name) && !RESERVED.has(name.toLowerCase()) ? name : quoted(name);
}

function firstRows(table) {
  return `select * from ${written(table.own_name)} limit 20`;
}

/** Resolves to a query of the first table that has rows, or else to one that lists the tables. */
export async function exampleQuery(tables, bucket) {
  for (const table of tables.slice(0, TABLES_TRIED)) {
    // A query would first copy the whole table, which can take longer than the page may.
    const page = await get("keys", { bucket, prefix: `${table.name}:`, limit: 1 }).catch(() => null);
    if (page?.keys.length) return firstRows(table);
  }
  return "show tables";
}

/** Resolves to the tables, and to a card that lists them. A click on a column calls `insert` with its name. */
export async function tableList(bucket, insert) {
  const tables = await tablesOf(bucket);
  const entries = await Promise.all(tables.map((table) => entry(table, bucket, insert)));
  return [tables, card("Tables", tables.length ? h("div.table-list", entries) : h("p.padded.muted", "There is no table that you may read."))];
}

async function entry(table, bucket, insert) {
  const id = JSON.stringify([bucket, table.name]);
  const ontoggle = async ({ target }) => {
    if (target.open === opened.has(id)) return;
    if (!target.open) return opened.delete(id);
    opened.add(id);
    patch(target.querySelector("ul"), await columnItems(table, bucket, insert));
  };
  return h("details", { "data-key": table.name, open: opened.has(id), ontoggle },
    h("summary", h("bdi", table.own_name), table.derived && [" ", badge("derived", "")]),
    h("ul", opened.has(id) && (await columnItems(table, bucket, insert))));
}

async function columnItems(table, bucket, insert) {
  const item = (column) => h("li",
    h("button", { onclick: () => insert(written(column.name)), title: "Put this name into the query" }, h("bdi", column.name)),
    h("span.muted", column.title !== column.name && `${column.title}; `, columnNote(column)));
  try {
    const columns = await columnsOf(table, bucket);
    return [columns.map(item), h("li", h("a", { href: withQuery({ query: firstRows(table) }) }, "Show its first rows"))];
  } catch (error) {
    return h("li.error", error.message);
  }
}

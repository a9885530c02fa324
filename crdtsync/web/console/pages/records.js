// The records of one table, with search, filters, sorting, editing and export.

import { h } from "../dom.js";
import { count, number } from "../format.js";
import { entityNamed } from "../names.js";
import { cell, columnKind, downloadCsv, KEY, runQuery } from "../results.js";
import { go, href, withQuery } from "../router.js";
import { columnNote, columnsOf, tablesOf } from "../tables.js";
import { action, badge, card, dropdown, empty, field, filters, heading, pager, table, toast } from "../ui.js";
import { consentNote } from "./derived.js";
import { bucketChoice } from "./keys.js";
import { editRecord } from "./record_editor.js";
import { CONDITIONS, filterFrom, NUMBER_TYPES, parseFilters, recordQuery } from "./record_query.js";

const PAGE = 50;
const TABS_MAX = 24; // more tables are chosen from a list

export async function records({ id, query, hub, may }) {
  const { bucket, names } = await bucketChoice(query, hub), tables = await tablesOf(bucket);
  const chosen = id ? tables.find((each) => each.name === id) : tables[0];
  const top = (...tools) => [
    heading("Records", "Your tables, as they were when this page was loaded.", names.length > 1 && bucketList(names, bucket), tools),
    tableChoice(tables, chosen, query.bucket),
  ];
  if (!chosen) return [top(), card("", id ? empty("lock", `There is no table ${id} that you may read`) : noTables(bucket))];
  const entity = hub?.bucket === bucket ? entityNamed(chosen.name) : null;
  const view = { search: query.search ?? "", filters: parseFilters(query.filters), sort: query.sort, descending: query.order === "desc" };
  const found = await load({ ...entity, ...chosen }, view, Math.max(0, Number.parseInt(query.cursor, 10) || 0), bucket);
  const { columns, queries, rows, start, total } = found;
  const exportAll = action(async () => {
    const result = await runQuery(queries.rows, queries.parameters, bucket);
    downloadCsv(chosen.own_name, { ...result, columns: columns.map((each) => each.name) }, columns.map((each) => each.title));
  });
  const range = rows.length < total && rows.length > 0 && h("span.muted", `${number(start + 1)} to ${number(start + rows.length)}`);
  const nothing = view.search || view.filters.length ? empty("search", "No record matches") : empty("records", "No records here");
  return [
    top(h("button", { onclick: exportAll }, "Export CSV")),
    filters(field("search", `Search ${chosen.own_name}`)),
    filterForm(found, view.filters),
    personalNote(columns),
    consentNote(chosen),
    card(count(total, "record"), rows.length ? recordTable(entity, found, bucket, may("write")) : nothing,
      h("div.tools", chosen.derived && badge("derived", ""), range)),
    pager(start + PAGE < total && String(start + PAGE)),
  ];
}

async function load(chosen, view, start, bucket) {
  const columns = await columnsOf(chosen, bucket, true);
  const queries = recordQuery(chosen.name, columns, view);
  const [page, counted] = await Promise.all([
    runQuery(`${queries.rows} limit ${PAGE} offset ${start}`, queries.parameters, bucket),
    runQuery(queries.total, queries.parameters, bucket),
  ]);
  return { columns, queries, start, rows: page.rows, total: counted.rows[0].total };
}

function noTables(bucket) {
  return empty("records", "There is no table that you may read",
    ["Keys such as product:1 and product:2 make up a table. All others are under ", h("a", { href: href("keys", "", { bucket }) }, "Keys"), "."]);
}

function bucketList(names, bucket) {
  return dropdown("bucket", "Bucket", names, bucket, { onchange: ({ target }) => go(href("records", "", { bucket: target.value })) });
}

function tableChoice(tables, chosen, bucket) {
  const address = (name) => href("records", name, { bucket });
  if (tables.length > TABS_MAX) {
    const choices = new Map(tables.map((each) => [each.name, each.own_name]));
    return h("div.filters", dropdown("table", "Table", choices, chosen?.name, { onchange: ({ target }) => go(address(target.value)) }));
  }
  return tables.length > 0 && h("nav.tabs", { "aria-label": "Tables" }, tables.map((each) =>
    h("a", { href: address(each.name), "aria-current": each === chosen && "true" }, each.own_name)));
}

function personalNote(columns) {
  const titles = columns.filter((column) => column.isPersonal).map((column) => column.title);
  return titles.length > 0 && h("p.muted", `Personal data is encrypted and shows as ***, so it cannot be searched or sorted: ${titles.join(", ")}.`);
}

/** Without an `entity`, the user may not ask the hub about a record, or it is none of the hub's. */
function recordTable(entity, { columns, rows, queries: { sorted, descending } }, bucket, mayWrite) {
  const header = (column) => {
    const isSorted = column === sorted, note = columnNote(column);
    if (column.isPersonal) return h("span", { title: note }, column.title);
    const target = withQuery({ sort: column.name, order: isSorted && !descending ? "desc" : "" });
    return h("a", { href: target, "aria-current": isSorted && "true", title: `Sort${note && ` (${note})`}` },
      column.title, isSorted && (descending ? " ↓" : " ↑"));
  };
  const link = (row, content) => h("a", { href: href("keys", `${entity.name}:${row[KEY]}`, { bucket }) }, content);
  const content = ({ name, isKey }) => (row) => (isKey && entity ? link(row, cell(row[name])) : cell(row[name]));
  const edit = (row) =>
    h("button.small", { onclick: action(() => editRecord(entity, row[KEY], bucket)), "aria-label": `Edit ${row[KEY]}` }, "Edit");
  const isKeyless = entity && !columns.some((column) => column.isKey), mayEdit = entity && mayWrite && !entity.derived && !entity.saga_of && !isKeyless;
  return table([
    ...columns.map((column) => [column.title, content(column), columnKind(rows, column.name), header(column)]),
    ...(isKeyless ? [["", (row) => link(row, "Open"), "actions pinned"]] : []),
    ...(mayEdit ? [["", edit, "actions pinned"]] : []),
  ], rows, (row) => row[KEY]);
}

function filterForm({ columns, rows }, active) {
  const titles = new Map(columns.map((column) => [column.name, column.title]));
  const holdsNumbers = ({ name, type }) => NUMBER_TYPES.includes(type) || columnKind(rows, name) === "number";
  const address = (wanted) => withQuery({ filters: wanted.length ? JSON.stringify(wanted) : "" });
  const onsubmit = (event) => {
    event.preventDefault();
    const { column: name, condition, text } = Object.fromEntries(new FormData(event.target));
    const column = columns.find((each) => each.name === name);
    try {
      go(address([...active, filterFrom(column, condition, text, holdsNumbers(column))]));
    } catch (error) {
      toast("bad", error.message);
    }
  };
  const chip = (filter) => h("a.chip.condition", { href: address(active.filter((other) => other !== filter)), title: "Remove this filter" },
    `${filter.with(0, titles.get(filter[0]) ?? filter[0]).join(" ")} ×`);
  return [
    h("form.filters", { onsubmit, "data-key": "filter" },
      dropdown("column", "Column", titles), dropdown("condition", "Condition", Object.keys(CONDITIONS)), field("text", "Value"),
      h("button", "Add filter")),
    active.length > 0 && h("div.chips", active.map(chip)),
  ];
}

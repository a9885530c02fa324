// Runs SQL queries, and turns their results into cells and CSV files.

import { post } from "./api.js";
import { h } from "./dom.js";
import { bytes, count, NONE } from "./format.js";
import { toast } from "./ui.js";

export const KEY = "_key"; // the column in which a query has a record's key, as text
const TAGS = ["$decimal", "$datetime", "$date", "$time", "$timedelta", "$uuid", "$float", "$int", "$bytes"];
const CONTAINERS = ["$set", "$frozenset", "$tuple"];
const CELL_CHARACTERS = 300;
const LARGE_VALUE = /^large:1:[0-9a-f]{40}:(\d+)$/; // the reference to a value that the hub stores in pieces
const FORMULA = /^(?!-\d+(\.\d+)?$)\s*[=+\-@]/; // as in `crdtsync sql --output csv`

export function runQuery(query, parameters, bucket) {
  return post("sql", { query, parameters }, { bucket });
}

/** The name of a table or a column, for a query. */
export function quoted(name) {
  return `"${name.replaceAll('"', '""')}"`;
}

/** A value in the JSON form without its type tags: {"$decimal": "1.50"} becomes "1.50". */
function untagged(content) {
  if (content === null || typeof content !== "object" || JSON.isRawJSON?.(content)) return content;
  if (Array.isArray(content)) return content.map(untagged);
  const tag = [...TAGS, ...CONTAINERS].find((each) => each in content);
  if (tag) return untagged(content[tag]);
  return Object.fromEntries(Object.entries(content.$dict ?? content).map(([name, inner]) => [name, untagged(inner)]));
}

export function isNested(content) {
  const plain = untagged(content);
  return plain !== null && typeof plain === "object" && !JSON.isRawJSON?.(plain);
}

export function textOf(content) {
  const plain = untagged(content ?? "");
  return typeof plain === "string" ? plain : JSON.stringify(plain);
}

/** The size in bytes of the large value that `content` refers to, or 0 if it is an ordinary value. */
export function largeSize(content) {
  const match = typeof content === "string" && content.match(LARGE_VALUE);
  return match ? Number(match[1]) : 0;
}

export function cell(content) {
  if (content == null) return h("span.muted", { title: "null" }, NONE);
  if (largeSize(content)) return h("span.muted", { title: content }, `large value, ${bytes(largeSize(content))}`);
  const text = textOf(content);
  const shown = (part) => h("bdi.value", { class: typeof content !== "string" && "literal" }, part);
  if (text.length <= CELL_CHARACTERS) return shown(text);
  const onclick = (event) => event.currentTarget.closest("td").replaceChildren(shown(text));
  return [shown(`${text.slice(0, CELL_CHARACTERS)}…`), h("p", h("button.small", { onclick }, "Show all"))];
}

/** The class of a column: numbers are aligned to the right. */
export function columnKind(rows, name) {
  const values = rows.map((row) => row[name]).filter((content) => content != null);
  return values.length && values.every((content) => typeof content === "number" || content.$decimal) ? "number" : "datum";
}

/** Always in quotes, or a spreadsheet that splits at semicolons could find a formula in the middle of a text. */
function csvCell(content) {
  if (content == null) return "";
  const text = textOf(content);
  return `"${typeof content === "string" && FORMULA.test(text) ? "'" : ""}${text.replaceAll('"', '""')}"`;
}

/** Save a result as a file. The byte order mark makes Excel read it as UTF-8. */
export function downloadCsv(name, { columns, rows }, titles = columns) {
  const lines = [titles, ...rows.map((row) => columns.map((column) => row[column]))];
  const file = new Blob(["\ufeff", ...lines.map((line) => `${line.map(csvCell).join(",")}\r\n`)], { type: "text/csv" });
  const url = URL.createObjectURL(file);
  h("a", { href: url, download: `${name}.csv` }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
  const large = lines.flat().filter(largeSize).length;
  if (large) toast("warn", `The file lacks ${count(large, "large value")}. Such a cell holds a reference, which starts with large:1:.`);
}

// Runs SQL queries, and turns their results into cells and CSV files.

import { post } from "./api.js";
import { h } from "./dom.js";
import { NONE } from "./format.js";

const TAGS = ["$decimal", "$datetime", "$date", "$time", "$timedelta", "$uuid", "$float", "$int", "$bytes"];
const CONTAINERS = ["$set", "$frozenset", "$tuple"];
const CELL_CHARACTERS = 300;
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

export function cell(content) {
  if (content == null) return h("span.muted", { title: "null" }, NONE);
  const text = textOf(content);
  return h("bdi.value", { class: typeof content !== "string" && "literal" },
    text.length > CELL_CHARACTERS ? `${text.slice(0, CELL_CHARACTERS)}…` : text);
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
export function downloadCsv(name, { columns, rows }) {
  const lines = [columns, ...rows.map((row) => columns.map((column) => row[column]))];
  const file = new Blob(["\ufeff", ...lines.map((line) => `${line.map(csvCell).join(",")}\r\n`)], { type: "text/csv" });
  const url = URL.createObjectURL(file);
  h("a", { href: url, download: `${name}.csv` }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}

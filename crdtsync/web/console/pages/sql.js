// The SQL page. The query is part of the address, so it can be shared and the browser's history has the earlier ones.

import { h } from "../dom.js";
import { count, milliseconds, number } from "../format.js";
import { cell, columnKind, downloadCsv, runQuery } from "../results.js";
import { go, withQuery } from "../router.js";
import { card, dropdown, empty, heading, notice, table } from "../ui.js";
import { bucketChoice } from "./keys.js";

const ROWS_SHOWN = 500;

export async function sql({ query, hub }) {
  const { bucket, names } = await bucketChoice(query, hub);
  const text = query.query ?? "";
  const onsubmit = (event) => {
    event.preventDefault();
    go(withQuery(Object.fromEntries(new FormData(event.target))));
  };
  const onkeydown = (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) event.target.form.requestSubmit();
  };
  return [
    heading("SQL", "One select over the records that you may read. The keys product:… are the table product."),
    h("form.query", { role: "search", onsubmit },
      h("textarea.code", {
        name: "query", "aria-label": "Query", rows: 6, required: true, autofocus: true, spellcheck: "false", autocapitalize: "off",
        placeholder: "select * from product limit 20", onkeydown,
      }, text),
      h("div.filters", dropdown("bucket", "Bucket", names, bucket), h("button.primary", { title: "Ctrl+Enter" }, "Run"))),
    text.trim() && (await answer(text, bucket)),
  ];
}

async function answer(text, bucket) {
  const began = performance.now();
  let result;
  try {
    result = await runQuery(text, [], bucket);
  } catch (error) {
    if (error.status === 401) throw error;
    return h("div", { role: "alert" }, notice("bad", error.message, error.hint && h("p.muted", error.hint)));
  }
  const rows = result.rows.slice(0, ROWS_SHOWN);
  const columns = result.columns.map((name) => [name, (row) => cell(row[name]), columnKind(rows, name)]);
  const part = rows.length < result.rows.length && ` The first ${number(ROWS_SHOWN)} are shown; the export has all.`;
  return card("Result", rows.length ? table(columns, rows) : empty("search", "The query has no rows"),
    h("div.tools", h("span.muted", `${count(result.rows.length, "row")} in ${milliseconds(performance.now() - began)}.`, part),
      h("button.small", { onclick: () => downloadCsv("query", result) }, "Export CSV")));
}

// The SQL page. The query is part of the address, so it can be shared and the browser's history has the earlier ones.

import { h } from "../dom.js";
import { count, milliseconds, number } from "../format.js";
import { cell, columnKind, downloadCsv, runQuery } from "../results.js";
import { go, withQuery } from "../router.js";
import { card, dropdown, empty, heading, notice, table } from "../ui.js";
import { bucketChoice } from "./keys.js";
import { exampleQuery, tableList } from "./table_list.js";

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
  const [[tables, list], result] = await Promise.all([tableList(bucket, insert), text.trim() && answer(text, bucket)]);
  const placeholder = text ? "" : await exampleQuery(tables, bucket);
  return [
    heading("SQL", "Ask your tables with one select, in SQLite's dialect. It changes nothing."),
    h("div.sql",
      h("div.work",
        h("form.query", { role: "search", onsubmit },
          h("textarea.code", {
            name: "query", "aria-label": "Query", rows: 6, required: true, autofocus: true, spellcheck: "false", autocapitalize: "off",
            placeholder, onkeydown,
          }, text),
          h("div.filters", names.length > 1 && dropdown("bucket", "Bucket", names, bucket), h("button.primary", { title: "Ctrl+Enter" }, "Run"))),
        result),
      list),
  ];
}

/** Put a name into the query, at the cursor. */
function insert(name) {
  const editor = document.querySelector("[name=query]"), { selectionStart: start, selectionEnd: end } = editor;
  editor.setRangeText(/[\w"]/.test(editor.value[start - 1] ?? "") ? ` ${name}` : name, start, end, "end");
  editor.focus();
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
  const columns = result.columns.map((name) => [name, (row) => cell(row[name]), columnKind(rows, name), name]);
  const part = rows.length < result.rows.length && ` The first ${number(ROWS_SHOWN)} are shown; the export has all.`;
  return [
    result.warnings && h("div", { role: "alert" }, notice("warn", result.warnings.map((warning) => h("p", warning)))),
    card("Result", rows.length ? table(columns, rows) : empty("search", "The query has no rows"),
      h("div.tools", h("span.muted", `${count(result.rows.length, "row")} in ${milliseconds(performance.now() - began)}.`, part),
        h("button.small", { onclick: () => downloadCsv("query", result) }, "Export CSV"))),
  ];
}

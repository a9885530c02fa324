// Checkboxes that select rows of a table. The boxes themselves are the state: a refresh keeps those of the rows that stay.

import { h } from "./dom.js";
import { action } from "./ui.js";

function boxes() {
  return [...document.querySelectorAll("main tbody input[type=checkbox]")];
}

/** A column for `table`, whose rows need a key. `describe` names a row; one without a name cannot be selected. */
export function selectionColumn(describe) {
  const all = (event) => boxes().forEach((box) => (box.checked = event.target.checked));
  const box = (row) => describe(row) && h("input", { type: "checkbox", value: row.id, "aria-label": `Select ${describe(row)}` });
  return ["Select", box, "check", h("label", h("input", { type: "checkbox", onchange: all, "aria-label": "Select all" }), h("span", "Select all"))];
}

/** A button that calls `work` with those of `rows` that are selected. If it resolves to true, the selection is cleared. */
export function bulkButton(label, rows, work, kind) {
  const onclick = action(async () => {
    const ids = boxes().filter((box) => box.checked).map((box) => box.value);
    if (!ids.length) throw new Error("Select some rows first.");
    if (!(await work(rows.filter((row) => ids.includes(row.id))))) return;
    for (const box of document.querySelectorAll("main table input[type=checkbox]")) box.checked = false;
  });
  return h("button.small", { class: kind, onclick }, label);
}

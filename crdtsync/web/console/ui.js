// The parts that pages are made of.

import { h } from "./dom.js";
import { noteFocus, restoreFocus } from "./focus.js";
import { NONE, count, relative, timestamp } from "./format.js";
import { icon } from "./icons.js";
import { current, go, href, refresh, withQuery } from "./router.js";
import { explained, term } from "./terms.js";

const TONES = {
  good: "running streaming synced applied replayed resolved up member edge active agrees allowed ok exists current verified",
  warn: "paused waiting waits pending behind open conflict lagging joining differs suspect queued decision gap drift",
  bad: "retrying fallback stopped silent quarantined dead_letter failed down denied error overdue",
};

export function toneOf(state) {
  return Object.keys(TONES).find((tone) => TONES[tone].split(" ").includes(state)) ?? "";
}

export function badge(state, tone = toneOf(state), attributes = {}) {
  const label = state.replaceAll("_", " ");
  return h("span.badge", { class: tone, ...explained(label), ...attributes }, label);
}

export function heading(title, subtitle, ...tools) {
  return h("div.heading", { "data-key": "heading" },
    h("div", h("h1", title), h("p.muted", subtitle)),
    h("div.tools", tools));
}

export function back(label, target) {
  return h("a.back", { href: target }, `← ${label}`);
}

export function card(title, body, aside) {
  return h("section.card", { "data-key": title }, title && h("header", h("h2", title), aside), body);
}

export function notice(tone, ...children) {
  return h("div.notice", { class: tone, "data-key": `notice-${tone}` }, icon(tone), h("div", children));
}

export function empty(symbol, title, ...advice) {
  return h("div.empty", icon(symbol), h("h2", title), advice.map((each) => h("p.muted", each)));
}

export function tile(label, value, detail, { tone, chart } = {}) {
  return h("div.tile", { class: tone }, h("span.label", term(label)), h("strong", value), h("span.muted", detail), chart);
}

/**
 * Each column is [title, row => cell, class, header]. The header is optional, and replaces the title above the column. A column
 * with a user's name needs one, or that name could be taken for a term.
 * `key` identifies a row over refreshes. On a phone each row is a block, with the title beside each cell.
 */
export function table(columns, rows, key) {
  const head = columns.map(([title, , kind, header]) => h("th", { scope: "col", class: kind }, header ?? term(title)));
  const line = (row) =>
    h("tr", { "data-key": key?.(row) }, columns.map(([title, cell, kind]) => h("td", { class: kind, "data-label": title }, cell(row))));
  return h("div.scroll", h("table", h("thead", h("tr", head)), h("tbody", rows.map(line))));
}

/** Shows the first items of a long list, and the others after a click. `render` takes some of them. */
export function firstOf(items, shown, noun, render) {
  const rest = items.length > shown + 1 ? items.slice(shown) : [];
  return [
    render(rest.length ? items.slice(0, shown) : items),
    rest.length > 0 && h("details.rest", h("summary", count(rest.length, `more ${noun}`)), render(rest)),
  ];
}

/** A list of labels and their values, without those that have none. */
export function facts(entries) {
  const given = Object.entries(entries).filter(([, content]) => content);
  return h("dl.facts", given.map(([label, content]) => h("div", h("dt", term(label)), h("dd", content))));
}

export function ago(instant, otherwise = NONE) {
  return instant ? h("time", { title: `${timestamp(instant)} UTC` }, relative(instant)) : h("span.muted", otherwise);
}

/** A stored value. Text has no quotes, so other types are set apart by their style. */
export function value(content) {
  const plain = typeof content === "string" && content.trim();
  return plain ? h("bdi.value", content) : h("bdi.value.literal", JSON.stringify(content ?? null));
}

/** The hub's messages put names between backticks. */
export function withCode(message) {
  return message.split("`").map((part, at) => (at % 2 ? h("code", part) : part));
}

export function json(content) {
  return h("pre", JSON.stringify(content, null, 2));
}

export function recordLink(name, bucket) {
  return h("a.mono", { href: href("keys", name, { bucket }) }, name);
}

export function correlationLink(id, bucket) {
  return id && h("a.mono", { href: href("events", "", { correlation: id, bucket }), title: id }, id);
}

/** Links that set one query parameter. `choices` maps its values to labels. */
export function tabs(name, choices) {
  const chosen = current().query[name] ?? "";
  return h("nav.tabs", { "aria-label": name }, Object.entries(choices).map(([choice, label]) =>
    h("a", { href: withQuery({ [name]: choice }), "aria-current": choice === chosen && "true" }, label)));
}

export function field(name, label, attributes = {}) {
  return h("label.field", h("span.label", term(label)),
    h("input", { name, value: current().query[name], autocomplete: "off", spellcheck: "false", ...attributes }));
}

/** `choices` is a list of values, or a Map of values to their labels. */
export function dropdown(name, label, choices, chosen, attributes = {}) {
  const labelled = choices instanceof Map ? [...choices] : choices.map((choice) => [choice, choice]);
  const options = labelled.map(([choice, text]) => h("option", { value: choice, selected: choice === chosen }, text || "any"));
  return h("label.field.short", h("span.label", term(label)), h("select", { name, ...attributes }, options));
}

/** A dropdown that submits its form. */
export function select(name, label, choices, chosen = current().query[name]) {
  return dropdown(name, label, choices, chosen, { onchange: (event) => event.target.form.requestSubmit() });
}

/** A form whose fields become query parameters. */
export function filters(...fields) {
  const onsubmit = (event) => {
    event.preventDefault();
    go(withQuery(Object.fromEntries(new FormData(event.target))));
  };
  return h("form.filters", { role: "search", onsubmit }, fields, h("button", icon("search"), "Search"));
}

export function pager(next) {
  const first = current().query.cursor && h("a.button", { href: withQuery({}) }, "First page");
  return (first || next) && h("nav.pager", { "aria-label": "Pages" },
    first, next && h("a.button", { href: withQuery({ cursor: next }), "data-key": "next" }, "Next page"));
}

export function toast(tone, text) {
  const element = h("div.toast", notice(tone, text));
  document.getElementById("toasts").append(element);
  setTimeout(() => element.remove(), tone === "good" ? 5000 : 12000);
}

const running = new WeakSet();

/** An event handler that runs `work` once at a time, reports its failure, and then refreshes the page. */
export function action(work) {
  return async (event) => {
    const element = event.currentTarget;
    event.preventDefault();
    if (running.has(element)) return;
    running.add(element);
    document.body.classList.add("busy");
    try {
      await work(element);
    } catch (error) {
      toast("bad", `${error.status === 403 ? "Not allowed. " : ""}${error.message} ${error.hint ?? ""}`);
    } finally {
      running.delete(element);
      document.body.classList.remove("busy");
      refresh();
    }
  };
}

/** Resolves once the dialog has closed. */
function show(dialog) {
  noteFocus();
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => dialog.addEventListener("close", () => {
    dialog.remove();
    restoreFocus();
    resolve();
  }));
}

/** Resolves to whether the user agreed. `details` are shown below the text. */
export async function confirm(title, text, verb, details) {
  const close = (answer) => () => dialog.close(answer);
  const dialog = h("dialog", { "aria-label": title }, h("h2", title), h("p.muted", text), details,
    h("div.tools", h("button", { onclick: close("") }, "Cancel"), h("button.primary", { onclick: close("yes") }, verb)));
  await show(dialog);
  return dialog.returnValue === "yes";
}

/** A dialog that only shows something. */
export function inform(title, content) {
  const dialog = h("dialog.form", { "aria-label": title },
    h("div.heading", h("h2", title), h("button", { onclick: () => dialog.close() }, "Close")), content);
  show(dialog);
}

/**
 * A dialog with a form. `submit` gets the form's values. If it fails, the dialog stays open and shows why.
 * Resolves once the dialog has closed.
 */
export function ask(title, text, verb, inputs, submit) {
  const failure = h("div", { role: "alert" }), button = h("button.primary", verb);
  const onsubmit = async (event) => {
    event.preventDefault();
    if (button.ariaDisabled) return;
    button.ariaDisabled = "true"; // `disabled` would take the focus away
    try {
      await submit(Object.fromEntries(new FormData(event.target)));
      dialog.close();
    } catch (error) {
      const message = `${error.message} ${error.hint ?? ""}`;
      if (dialog.open) failure.replaceChildren(notice("bad", message));
      else toast("bad", message);
    } finally {
      button.ariaDisabled = null;
    }
  };
  const dialog = h("dialog.form", { "aria-label": title }, h("h2", title), h("p.muted", text),
    h("form", { onsubmit }, inputs, failure,
      h("div.tools", h("button", { type: "button", onclick: () => dialog.close() }, "Cancel"), button)));
  return show(dialog);
}

export function brand() {
  return h("span.brand", h("img", { src: "console/logo.svg", alt: "" }), "crdtsync");
}

// What is shown in place of a page that cannot be.

import { h } from "../dom.js";
import { href, refresh } from "../router.js";
import { card, empty, notice } from "../ui.js";

const ROLES = { "cluster.view": "monitor", "hub.view": "hub-viewer", "audit.read": "auditor" };

export function denied(user, permission) {
  return card("", empty("lock", "You do not have access to this page",
    [h("strong", user.name), " lacks the permission ", h("code", permission), "."],
    ["An administrator can grant it: ", h("code", `crdtsync access user add USER --role ${ROLES[permission]}`)]));
}

export function noHub() {
  return card("", empty("system", "No hub has run in this cluster",
    "The hub connects databases, shops and caches to the store.",
    ["Write a hub file with ", h("code", "crdtsync hub init"), ", and start a node with ", h("code", "--hub hub.toml"), "."]));
}

export function unknown() {
  return card("", empty("search", "There is no such page", h("a", { href: href("overview") }, "Go to the overview")));
}

export function failed({ status, message, hint }) {
  const [symbol, title] = { 403: ["lock", "You do not have access to this"], 404: ["search", "Not found"] }[status] ??
    ["bad", "This page could not be loaded"];
  const remedy = status >= 400 && status < 500
    ? h("button", { onclick: () => history.back() }, "Go back")
    : h("button", { onclick: refresh }, "Try again");
  return card("", empty(symbol, title, message, hint, remedy));
}

export function stale({ message }) {
  return h("div.stale", { role: "alert" }, notice("bad", h("strong", "Out of date. "), message, " Trying again."));
}

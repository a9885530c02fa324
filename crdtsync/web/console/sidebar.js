// The navigation, the page's glossary, the theme switch and the logout.

import { request } from "./api.js";
import { h } from "./dom.js";
import { number } from "./format.js";
import { icon } from "./icons.js";
import { href } from "./router.js";
import { glossary } from "./terms.js";
import { toggleTheme } from "./theme.js";
import { action, badge, brand, inform } from "./ui.js";

function explain() {
  inform("The terms on this page", glossary(document.getElementById("main")));
}

export function sidebar(pages, { page, user, hubs, hub, may }) {
  const bucket = hubs.length > 1 ? hub?.bucket : "";
  const usable = (name, each) => (each.hub ? hub && (each.isUsed?.() ?? true) : may(each.needs) || (name === "overview" && hub));
  const shown = Object.entries(pages).filter(([name, each]) => name === page || usable(name, each));
  const link = ([name, { title, symbol, queue }]) =>
    h("a.item", { href: href(name, "", { bucket }), "aria-current": name === page && "page", "data-key": name },
      icon(symbol), title, hub?.[queue] > 0 && badge(number(hub[queue]), "count"));
  const hubLink = (each) =>
    h("a.item", { href: href(page, "", { bucket: each.bucket }), "aria-current": each === hub && "true" }, icon("system"), `Hub: ${each.bucket}`);
  return [
    h("button.skip", { onclick: () => document.getElementById("main").focus() }, "Skip to content"),
    brand(),
    h("nav", { "aria-label": "Console" }, shown.map(link)),
    hubs.length > 1 && h("nav", { "aria-label": "Hubs" }, hubs.map(hubLink)),
    h("footer",
      h("p.muted", user.access_control ? ["Logged in as ", h("strong", user.name)] : "Access control is off"),
      h("button.item", { onclick: explain }, icon("help"), "Explain this page"),
      h("button.item", { onclick: toggleTheme }, icon("theme"), "Theme"),
      user.via === "token" && h("button.item", { onclick: action(() => request("DELETE", "session")) }, icon("logout"), "Log out")),
  ];
}

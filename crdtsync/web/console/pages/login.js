// The login form. The token is exchanged for a session cookie and is not kept.

import { post } from "../api.js";
import { h } from "../dom.js";
import { action, brand } from "../ui.js";

export function login() {
  const onsubmit = action(async (form) => {
    const token = form.elements.token.value.trim();
    form.reset();
    await post("session", { token });
  });
  return h("form.card.login", { onsubmit },
    brand(),
    h("h1", "Log in"),
    h("label.field", h("span.label", "Access token"),
      h("input", { name: "token", type: "password", required: true, autofocus: true, autocomplete: "current-password" })),
    h("button.primary", "Log in"),
    h("p.muted", "An administrator makes a token with ", h("code", "crdtsync access token create USER"), "."));
}

// The place in the console is the URL's fragment: #/PAGE/ID?QUERY.

export function current() {
  const [, page, id, query] = location.hash.match(/^#?\/?([^/?]*)\/?([^?]*)\??(.*)$/);
  return { page: page || "overview", id: decode(id), query: Object.fromEntries(new URLSearchParams(query)) };
}

function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** A query string, without the parameters that are empty. */
export function search(query) {
  const given = Object.entries(query).filter(([, value]) => value != null && value !== "");
  return given.length ? `?${new URLSearchParams(given)}` : "";
}

export function href(page, id = "", query = {}) {
  return `#/${page}${id && `/${encodeURIComponent(id)}`}${search(query)}`;
}

/** The current place with some parameters changed, on the first page of results unless a cursor is given. */
export function withQuery(changes) {
  const { page, id, query } = current();
  return href(page, id, { ...query, cursor: "", ...changes });
}

export function go(target) {
  if (location.hash === target) refresh();
  else location.hash = target;
}

/** Go from an item's page to its list, unless the user has gone elsewhere while an action was running. */
export function leave(id) {
  const { page, id: shown, query } = current();
  if (shown === id) go(href(page, "", { bucket: query.bucket }));
}

/** Load the current page's data again now. */
export function refresh() {
  dispatchEvent(new Event("refresh"));
}

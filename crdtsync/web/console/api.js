// Calls the node's JSON API. The login is a cookie that scripts cannot read.

import { search } from "./router.js";

const TIMEOUT_MS = { read: 15_000, write: 45_000 };

export class ApiError extends Error {
  /** `status` is 0 if the node did not answer. */
  constructor(status, { message, hint = "" }) {
    super(message);
    Object.assign(this, { status, hint });
  }
}

/** Keep integers beyond 2^53 as they were sent, where the browser can. */
function exact(key, value, context) {
  return Number.isInteger(value) && !Number.isSafeInteger(value) && JSON.rawJSON ? JSON.rawJSON(context.source) : value;
}

export async function request(method, path, body, query = {}) {
  let response, text;
  try {
    response = await fetch(`api/v1/${path}${search(query)}`, {
      method,
      signal: AbortSignal.timeout(TIMEOUT_MS[method === "GET" ? "read" : "write"]),
      ...(body && { body: JSON.stringify(body), headers: { "Content-Type": "application/json" } }),
    });
    text = await response.text();
  } catch {
    throw new ApiError(0, { message: "The node does not answer.", hint: "Check that it is running and can be reached." });
  }
  const found = response.headers.get("Content-Type")?.includes("json") ? JSON.parse(text, exact) : null;
  if (response.ok) return found;
  throw new ApiError(response.status, found?.error ?? { message: `The request failed with status ${response.status}.` });
}

export function get(path, query) {
  return request("GET", path, null, query);
}

export function post(path, body, query) {
  return request("POST", path, body, query);
}

/** Resolves to null instead of failing if there is no such thing. */
export function optional(promise) {
  return promise.catch((error) => (error.status === 404 ? null : Promise.reject(error)));
}

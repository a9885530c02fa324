// The SQL behind the table of an entity's records. What a user has typed only ever becomes a parameter.

import { quoted } from "../results.js";

export const KEY = "_key";

/** Matches text anywhere in a column, in any case. `like` knows the case of ASCII letters only. */
function containing(text, bind) {
  if (/^[\x00-\x7f]*$/.test(text)) return `like ${bind(`%${text.replace(/[!%_]/g, "!$&")}%`)} escape '!'`;
  const either = (letter) => {
    const cases = new Set([letter, letter.toLowerCase(), letter.toUpperCase()].filter((each) => [...each].length === 1));
    return cases.size > 1 || "*?[".includes(letter) ? `[${[...cases].join("")}]` : letter;
  };
  return `glob ${bind(`*${[...text].map(either).join("")}*`)}`;
}

/** A query sees a boolean as 0 or 1. */
function equals(column, text, bind) {
  const boolean = ["false", "true"].indexOf(text);
  return `(${column} = ${bind(text)}${boolean < 0 ? "" : ` or ${column} = ${boolean}`})`;
}

function comparison(operator) {
  return (column, text, bind) => `${column} ${operator} ${bind(text)}`;
}

export const CONDITIONS = {
  contains: (column, text, bind) => `${column} ${containing(text, bind)}`,
  is: equals,
  "is not": (column, text, bind) => `(${column} is null or not ${equals(column, text, bind)})`,
  "is below": comparison("<"),
  "is at most": comparison("<="),
  "is at least": comparison(">="),
  "is above": comparison(">"),
  "is empty": (column) => `(${column} is null or length(${column}) = 0)`,
  "is not empty": (column) => `length(${column}) > 0`,
};

/** The filters in an address: a JSON array of [field, condition, text]. Throws if it is damaged. */
export function parseFilters(text) {
  const isFilter = (each) =>
    each.length === 3 && each.every((part) => typeof part === "string") && Object.hasOwn(CONDITIONS, each[1]);
  try {
    const filters = JSON.parse(text || "[]");
    if (filters.every(isFilter)) return filters;
  } catch {
    // reported below
  }
  throw Object.assign(new Error("The filters in this address are damaged."), { status: 400, hint: "Open Records from the menu." });
}

/**
 * Returns the queries for the matching records and for their number, and the parameters of both.
 * A record matches if it passes all filters, and has each word of `search` in some column.
 * The `personal` columns are masked here too, since a service's write is in clear text until the hub has seen it.
 */
export function recordQuery(entity, columns, personal, { search, filters, sort, descending }) {
  const parameters = {};
  const bind = (text) => {
    const name = `p${Object.keys(parameters).length}`;
    parameters[name] = text;
    return `:${name}`;
  };
  const source = (name) => (personal.includes(name) ? `iif(${quoted(name)} is null, null, '***')` : quoted(name));
  const anywhere = (word) => {
    const test = containing(word, bind);
    return `(${columns.map((name) => `${source(name)} ${test}`).join(" or ")})`;
  };
  const tests = [
    ...filters.map(([name, condition, text]) => CONDITIONS[condition](source(name), text, bind)),
    ...search.split(/\s+/).filter(Boolean).map(anywhere),
  ];
  const from = `from ${quoted(entity)}${tests.length ? ` where ${tests.join(" and ")}` : ""}`;
  const direction = descending ? " desc" : "";
  const order = sort === KEY ? `${KEY}${direction}` : `${source(sort)} collate nocase${direction} nulls last, ${KEY}`;
  const selected = columns.map((name) => `${source(name)} as ${quoted(name)}`).join(", ");
  return { rows: `select ${selected} ${from} order by ${order}`, total: `select count(*) as total ${from}`, parameters };
}

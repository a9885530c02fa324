// The SQL behind the table of records. What a user has typed only ever becomes a parameter.

import { KEY, quoted } from "../results.js";

export const NUMBER_TYPES = ["integer", "float", "decimal"];
const NUMBER = /^[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?$/i;

/** Matches text anywhere in a column, in any case. `like` knows the case of ASCII letters only. */
function containing(text, bind) {
  if (/^[\x00-\x7f]*$/.test(text)) return `like ${bind(`%${text.replace(/[!%_]/g, "!$&")}%`)} escape '!'`;
  const either = (letter) => {
    const cases = new Set([letter, letter.toLowerCase(), letter.toUpperCase()].filter((each) => [...each].length === 1));
    return cases.size > 1 || "*?[".includes(letter) ? `[${[...cases].join("")}]` : letter;
  };
  return `glob ${bind(`*${[...text].map(either).join("")}*`)}`;
}

/** The table shows a time as 2026-03-01T12:00:00+00:00, and a query sees it as 2026-03-01 12:00:00. */
function spellings(text) {
  const asTime = text.replace(/(?<=-\d\d)T(?=\d)/, " ").replace(/(?<=:\d\d(\.\d+)?)(Z|\+00:00)$/, "");
  return asTime === text ? [text] : [text, asTime];
}

/** The test whether one of the columns contains the text. */
function anyContains(columns, text, bind) {
  const tests = spellings(text).map((each) => containing(each, bind));
  return `(${columns.flatMap((column) => tests.map((test) => `${column} ${test}`)).join(" or ")})`;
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
  contains: (column, text, bind) => anyContains([column], text, bind),
  is: equals,
  "is not": (column, text, bind) => `(${column} is null or not ${equals(column, text, bind)})`,
  "is below": comparison("<"),
  "is at most": comparison("<="),
  "is at least": comparison(">="),
  "is above": comparison(">"),
  "is empty": (column) => `(${column} is null or length(${column}) = 0)`,
  "is not empty": (column) => `length(${column}) > 0`,
};

/**
 * The filter for what a person has entered. Throws if numbers would be compared with other text, which SQL
 * takes to be above every number, and if personal data would be compared.
 */
export function filterFrom({ name, title, isPersonal }, condition, text, holdsNumbers) {
  if (condition.endsWith("empty")) return [name, condition, ""];
  if (isPersonal) throw new Error(`The column ${title} holds personal data, which is encrypted. A filter can only ask whether it is empty.`);
  if (!holdsNumbers || condition === "contains") return [name, condition, text];
  if (!NUMBER.test(text.trim())) throw new Error(`The column ${title} holds numbers. Enter one such as 1234.50.`);
  return [name, condition, text.trim()];
}

/** The filters in an address: a JSON array of [column, condition, text]. Throws if it is damaged. */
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
 * Returns the queries for the matching records and for their number, the parameters of both, and the column by which
 * they are `sorted`. A record matches if it passes all filters, and has each word of `search` in some column.
 * Personal columns are masked here too, since a service's write is in clear text until the hub has seen it.
 */
export function recordQuery(table, columns, { search, filters, sort, descending }) {
  const parameters = {};
  const bind = (text) => {
    const name = `p${Object.keys(parameters).length}`;
    parameters[name] = text;
    return `:${name}`;
  };
  const readable = columns.filter((column) => !column.isPersonal);
  const personal = new Set(columns.filter((column) => column.isPersonal).map((column) => column.name));
  const source = (name) => (personal.has(name) ? `iif(t.${quoted(name)} is null, null, '***')` : `t.${quoted(name)}`);
  const hasWord = (word) => {
    // A float has no trailing zeros, so 3.60 is looked for as a number too.
    const numbers = NUMBER.test(word) && word.includes(".") ? readable.filter(({ type }) => [...NUMBER_TYPES, "any"].includes(type)) : [];
    const asText = anyContains(readable.map(({ name }) => source(name)), word, bind), number = numbers.length && bind(word);
    return `(${[asText, ...numbers.map(({ name }) => `${source(name)} = cast(${number} as real)`)].join(" or ")})`;
  };
  const tests = [
    ...filters.map(([name, condition, text]) => CONDITIONS[condition](source(name), text, bind)),
    ...search.split(/\s+/).filter(Boolean).map((word) => (readable.length ? hasWord(word) : "false")),
  ];
  const from = `from ${quoted(table)} t${tests.length ? ` where ${tests.join(" and ")}` : ""}`;
  const keys = readable.filter((column) => column.isKey), sorted = readable.find(({ name }) => name === sort) ?? keys[0];
  const direction = descending ? " desc" : "";
  const first = sorted ? [`${source(sorted.name)}${sorted === keys[0] ? direction : ` collate nocase${direction} nulls last`}`] : [];
  const order = [...first, ...keys.filter((column) => column !== sorted).map(({ name }) => source(name)), source(KEY)].join(", ");
  const selected = [...new Set([...columns.map(({ name }) => name), KEY])].map((name) => `${source(name)} as ${quoted(name)}`).join(", ");
  return { rows: `select ${selected} ${from} order by ${order}`, total: `select count(*) as total ${from}`, parameters, sorted, descending };
}

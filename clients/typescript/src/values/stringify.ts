/** Writes the JSON form of values. Fields are sorted, so equal values have equal text. */

import { CrdtsyncError } from "../errors.js";
import { Float, isFields, Tagged } from "./types.js";

const DEPTH_MAX = 100;
const INTEGER_DIGITS_MAX = 4000;
const LONE_SURROGATE = /\p{Surrogate}/u;

type Path = readonly (string | number)[];

/** Throws InvalidValue, with the path, for anything that a node cannot store. */
export function stringify(value: unknown, path: Path = []): string {
  if (value === null || typeof value === "boolean") return String(value);
  if (typeof value === "string") return text(value, path);
  if (typeof value === "bigint") return integer(value);
  if (typeof value === "number") return Number.isSafeInteger(value) ? String(value) : float(value, path);
  if (path.length > DEPTH_MAX) throw invalid("A value that contains itself, or is nested so deeply,", path.slice(0, 5));
  if (Array.isArray(value)) return `[${Array.from(value, (item, index) => stringify(item, [...path, index]))}]`;
  if (value instanceof Tagged) return tagged(value.tag, stringify(value.content, path));
  if (value instanceof Float) return float(value.value, path);
  if (value instanceof Date) return date(value, path);
  if (value instanceof Uint8Array) return bytes(value);
  if (isFields(value)) return fields(value, path);
  throw invalid(typeof value === "object" ? `A ${value.constructor?.name}` : `A value of type ${typeof value}`, path);
}

function tagged(tag: string, json: string): string {
  return `{"$${tag}":${json}}`;
}

function text(value: string, path: Path): string {
  if (LONE_SURROGATE.test(value)) throw invalid("Text with half of a surrogate pair", path);
  return JSON.stringify(value);
}

function integer(value: bigint): string {
  const digits = String(value);
  if (digits.length <= INTEGER_DIGITS_MAX) return digits;
  return tagged("int", value < 0 ? `"-0x${(-value).toString(16)}"` : `"0x${value.toString(16)}"`);
}

function float(value: number, path: Path): string {
  if (Number.isNaN(value)) throw invalid("NaN", path);
  if (!Number.isFinite(value)) return tagged("float", `"${value}"`);
  return Number.isInteger(value) ? value.toExponential() : String(value);
}

function date(value: Date, path: Path): string {
  if (Number.isNaN(timeOf(value, path))) throw invalid("An invalid Date", path);
  // As a node writes it, so that a set finds the element again.
  return tagged("datetime", `"${value.toISOString().replace("Z", "000+00:00").replace(".000000", "")}"`);
}

function timeOf(value: Date, path: Path): number {
  try {
    return value.getTime();
  } catch {
    throw invalid("A Date inside a proxy that hides its time", path);
  }
}

function bytes(value: Uint8Array): string {
  const numbers = ArrayBuffer.isView(value) ? value : Object.values<number>(value); // a proxy cannot be iterated
  return tagged("bytes", `"${btoa(Array.from(numbers, (byte) => String.fromCharCode(byte)).join(""))}"`);
}

function fields(value: Record<string, unknown>, path: Path): string {
  const names = Object.keys(value).sort();
  const json = `{${names.map((name) => `${text(name, path)}:${stringify(value[name], [...path, name])}`)}}`;
  return names.some((name) => name.startsWith("$")) ? tagged("dict", json) : json;
}

function invalid(what: string, path: Path): CrdtsyncError {
  const where = path.map((step) => `[${JSON.stringify(step)}]`).join("");
  return new CrdtsyncError(
    "InvalidValue",
    `${what} cannot be stored${where && ` at ${where}`}.`,
    "Use null, booleans, numbers, bigints, text, arrays, plain objects, Uint8Array, Date, Decimal or Tagged.",
  );
}

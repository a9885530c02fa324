// Turns the counters of successive readings into current rates, and keeps a short history for sparklines.

import { sum } from "./format.js";

const WINDOW_MS = 10_000; // a rate is the average over this time
const STALE_MS = 45_000; // after a longer pause the readings start again
const HISTORY = 60;

export class Rates {
  #readings = [];
  #history = new Map();

  /** `counters` maps each name to its parts, such as minutes or buckets, each of which only grows. */
  add(counters) {
    const now = performance.now();
    if (now - this.#readings.at(-1)?.time > STALE_MS) {
      this.#readings = [];
      this.#history.clear();
    }
    this.#readings.push({ time: now, counters });
    while (now - this.#readings[1]?.time > WINDOW_MS) this.#readings.shift();
  }

  /** Per second, or null until there are two readings. */
  of(name) {
    const first = this.#readings[0], last = this.#readings.at(-1);
    if (last.time - first.time < 1000) return null;
    const parts = Object.entries(last.counters[name] ?? {});
    const growth = sum(parts.map(([part, value]) => Math.max(value - (first.counters[name]?.[part] ?? 0), 0)));
    return (1000 * growth) / (last.time - first.time);
  }

  /** Append a value to a named series, and return the series. */
  track(name, value) {
    const series = [...(this.#history.get(name) ?? []), ...(value == null ? [] : [value])].slice(-HISTORY);
    this.#history.set(name, series);
    return series;
  }
}

/** Frameworks such as Vue, Alpine and Valtio put a proxy around each object that an application keeps in their state. */

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Decimal, Float, memoryStorage, Tagged } from "../src/index.js";
import { stringify } from "../src/values/stringify.js";
import { eventually, synced, World } from "./support/world.js";

type Wrap = <T>(value: T) => T;

/** Wraps whatever is read, down to the objects that `wants` refuses, and calls getters and methods on the proxy. */
function wrappingOnRead(wants: (value: object) => boolean): Wrap {
  const proxies = new WeakMap<object, object>();
  const wrap: Wrap = (value) => {
    if (typeof value !== "object" || value === null || Object.isFrozen(value) || !wants(value)) return value;
    const get = (target: object, name: PropertyKey, receiver: unknown) => wrap(Reflect.get(target, name, receiver));
    if (!proxies.has(value)) proxies.set(value, new Proxy(value, { get }));
    return proxies.get(value) as typeof value;
  };
  return wrap;
}

function isOrdinary(value: object): boolean {
  return Array.isArray(value) || Object.prototype.toString.call(value) === "[object Object]";
}

/** Replaces the properties of the objects themselves with proxies, now and whenever one is set. */
function wrapInPlace<T>(value: T, seen = new WeakSet<object>()): T {
  if (typeof value !== "object" || value === null || Object.isFrozen(value) || !isOrdinary(value)) return value;
  if (seen.has(value)) return value;
  const proxy = new Proxy(value, { set: (target, name, item) => Reflect.set(target, name, wrapInPlace(item, seen)) });
  seen.add(value).add(proxy);
  return Object.assign(proxy, { ...value });
}

const FRAMEWORKS: Record<string, Wrap> = {
  "wraps objects and arrays as they are read": wrappingOnRead(isOrdinary),
  "also wraps maps and sets": wrappingOnRead((value) => !(value instanceof Promise)),
  "wraps properties in place": wrapInPlace,
};

describe("in the state of a framework", () => {
  for (const [name, wrap] of Object.entries(FRAMEWORKS)) {
    test(`that ${name}, every confirmed write is stored and sent`, async (t) => {
      const world = await World.start(t);
      const storage = memoryStorage();
      const client = await world.openSynced({ storage });
      await world.goOffline(client);
      const state = wrap({ client, shop: client.bucket(), form: { name: "Tea", tags: ["new"] } });
      for (let sale = 0; sale < 3; sale++) await state.shop.increment(["product", "sold"]);
      await state.client.bucket().update("product", state.form);
      await state.shop.batch((batch) => batch.increment(["product", "sold"], 2));
      const product = { sold: 5, name: "Tea", tags: ["new"] };
      assert.deepEqual([state.client.pending, state.shop.get("product")], [5, product]);
      await state.client.close();

      world.link.mend();
      await synced(await world.open({ storage }));
      await eventually(() => world.read("product"), product);
    });
  }

  test("a value is written as it would be without its proxies", () => {
    const value = {
      list: [1, { price: new Decimal("1.50") }],
      whole: new Float(2),
      pair: new Tagged("tuple", [1, 2]),
      bytes: new Uint8Array([0, 255]),
    };
    assert.equal(stringify(wrappingOnRead(() => true)(value)), stringify(value));
  });

  test("a Date that its proxy makes unreadable is refused, with its place", () => {
    const value = { at: new Proxy(new Date(0), {}) };
    assert.throws(() => stringify(value), { name: "InvalidValue", message: /proxy.*\["at"\]/ });
  });
});

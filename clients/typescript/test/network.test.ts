import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { memoryStorage } from "../src/index.js";
import { Backoff } from "../src/sync/backoff.js";
import { control, eventually, synced, World } from "./support/world.js";

describe("a bad network", () => {
  for (const late of ["upload", "feed"] as const) {
    test(`a step shows exactly once while the ${late} is late`, async (t) => {
      const world = await World.start(t);
      const client = await world.openSynced();
      const seen: unknown[] = [];
      client.bucket().watch("n", (value) => seen.push(value));
      world.link.hold(late);
      await client.bucket().increment("n", 5);
      await eventually(() => world.read("n"), 5);
      await world.api("PUT", "keys/marker", "true");
      await eventually(() => (late === "feed" ? client.pending === 0 : client.bucket().get("marker")));
      assert.equal(client.bucket().get("n"), 5);
      world.link.release(late);
      await eventually(() => client.pending === 0 && client.bucket().get("marker"));
      assert.deepEqual(seen, [undefined, 5]);
    });
  }

  for (const partitioned of [false, true]) {
    test(`a write whose response is lost counts once at another node (partitioned: ${partitioned})`, async (t) => {
      const world = await World.start(t, { size: 2 });
      const client = await world.openSynced();
      if (partitioned) await control("partition");
      world.link.lose.add("upload");
      await client.bucket().batch((batch) => {
        batch.increment("sold", 2);
        batch.post("stock", -2);
      });
      await synced(client);
      assert.deepEqual(
        world.links.map((link) => link.requests("upload").length > 0),
        [true, true],
      );
      await control("heal");
      for (const node of [0, 1]) {
        await eventually(async () => [await world.read("sold", node), await world.read("stock", node)], [2, -2]);
      }
      await eventually(
        () =>
          client
            .bucket()
            .list()
            .map(({ value }) => value),
        [2, -2],
      );
    });
  }

  test("answered writes are sent again to a node that lacks them", async (t) => {
    const world = await World.start(t, { size: 2 });
    const client = await world.openSynced();
    await control("partition");
    await client.bucket().increment("n", 3);
    await synced(client);
    const seen: unknown[] = [];
    client.bucket().watch("n", (value) => seen.push(value));
    world.link.cut();
    await eventually(() => world.read("n", 1), 3);
    assert.deepEqual(seen, [3]);
    await control("heal");
    await eventually(() => world.read("n", 1), 3);
  });

  test("a position that the cluster does not know leads to a new copy, which replaces the old one", async (t) => {
    const world = await World.start(t);
    await world.api("PUT", "keys/old", "1");
    const client = await world.openSynced();
    await world.goOffline(client);
    [world.link.node = ""] = await control<string[]>("start", { size: 1, login: false, settings: {} });
    await world.api("PUT", "keys/new", "2");
    world.link.mend();
    await eventually(() => client.bucket().list(), [{ key: "new", value: 2 }]);
  });

  test("a stream that falls silent is replaced", async (t) => {
    const world = await World.start(t, { size: 2 });
    const client = await world.openSynced({ timeout: 900 });
    const errors = new Set<string | undefined>();
    client.watchStatus(({ error }) => errors.add(error?.message));
    const silent = world.link.openFeeds > 0 ? world.links[0] : world.links[1];
    silent.hold("feed");
    await world.api("PUT", "keys/news", "1");
    await eventually(() => client.bucket().get("news"), 1);
    assert.ok(errors.has(`${silent.url} cannot be reached: no answer for 900 ms.`));
  });

  test("closing ends the stream, also after a garbage collection", async (t) => {
    const world = await World.start(t);
    const client = await world.openSynced();
    setFlagsFromString("--expose-gc");
    runInNewContext("gc")();
    await client.close();
    await eventually(() => world.link.openFeeds, 0);
  });

  for (const status of [200, 403, 502]) {
    test(`a web page with status ${status} in the node's place loses nothing`, async (t) => {
      const world = await World.start(t);
      await world.api("PUT", "keys/kept", "1");
      const client = await world.openSynced();
      world.link.intercept = () => ({ status, body: "<h1>Welcome to the hotel's network</h1>" });
      client.reconnect();
      await client.bucket().increment("n");
      await eventually(() => world.link.requests("upload").length > 2 && world.link.requests("feed").length > 2);
      const { online, pending, error } = client.status;
      assert.deepEqual([online, pending, error?.name, client.bucket().get("kept")], [false, 1, "Unreachable", 1]);
      world.link.intercept = undefined;
      await synced(client);
      assert.equal(await world.read("n"), 1);
    });
  }

  test("a batch that takes longer to arrive than a node waits is split up", async (t) => {
    const world = await World.start(t);
    const client = await world.openSynced();
    const error = { name: "BadRequest", message: "The body stopped for 30 seconds.", hint: "" };
    const tooSlow = { status: 408, body: JSON.stringify({ error }), type: "application/json" };
    world.link.intercept = ({ body }) => (body.length > 1000 ? tooSlow : undefined);
    await Promise.all(Array.from({ length: 20 }, () => client.bucket().increment("n")));
    await eventually(() => client.pending === 0 || world.link.requests("upload").length > 30);
    assert.deepEqual([client.pending, await world.read("n")], [0, 20]);
  });

  test("a single write that takes longer than the timeout gets more time", async (t) => {
    const world = await World.start(t);
    const slow = async (url: string, request: RequestInit) => {
      if (String(request.body).length > 100_000) await sleep(500);
      return fetch(url, request);
    };
    const client = await world.open({ fetch: slow, timeout: 300, subscriptions: [] });
    await client.bucket().set("photo", "x".repeat(100_000));
    await eventually(() => client.pending, 0);
    assert.equal(await world.read("photo"), "x".repeat(100_000));
  });

  test("a new copy that takes longer than the timeout gets more time when polling", async (t) => {
    const world = await World.start(t);
    const whole = async (url: string, request: RequestInit) => {
      const response = await fetch(url, request);
      const text = await response.text();
      if (text.includes('"foreign"')) await sleep(500);
      return new Response(text, response);
    };
    const client = await world.openSynced({ fetch: whole, poll: 20, timeout: 300 });
    await world.goOffline(client);
    [world.link.node = ""] = await control<string[]>("start", { size: 1, login: false, settings: {} });
    await world.api("PUT", "keys/new", "2");
    world.link.mend();
    await eventually(() => client.bucket().get("new"), 2);
  });

  test("a device polls while the nodes have no room for its stream", async (t) => {
    const world = await World.start(t);
    await control("limit_streams", { most: 1 });
    const first = await world.openSynced();
    const client = await world.openSynced();
    const states = new Set<boolean>();
    client.watchStatus(({ online, error }) => states.add(online && !error));
    await first.bucket().increment("n");
    await eventually(() => client.bucket().get("n"), 1);
    assert.deepEqual([...states], [true]);
    await first.close();
    const stream = { device: "third", subscriptions: [{ id: "s" }] };
    const request = { method: "POST", body: JSON.stringify(stream), headers: { "Content-Type": "application/json" } };
    const polls = () => world.link.requests("feed").filter(({ body }) => body.includes('"follow":false')).length;
    await eventually(async () => {
      const before = polls();
      const response = await fetch(`${world.link.node}/api/v1/sync/feed`, request);
      await response.body?.cancel();
      await sleep(200);
      return [response.status, polls() - before, world.link.openFeeds];
    }, [503, 0, 1]);
  });

  test("a bucket that cannot be written holds up no other", async (t) => {
    const world = await World.start(t);
    const client = await world.openSynced();
    world.link.intercept = ({ body }) => (body.includes("stuck") ? { status: 503, body: "" } : undefined);
    await client.bucket("stuck").increment("n");
    await client.bucket().increment("n");
    await eventually(
      () => [client.unsent().map(({ bucket }) => bucket), client.status.error?.name],
      [["stuck"], "Unreachable"],
    );
  });

  test("without streaming, BroadcastChannel or crypto, as in React Native, it polls", async (t) => {
    const world = await World.start(t);
    for (const name of ["BroadcastChannel", "crypto"]) {
      const descriptor = Object.getOwnPropertyDescriptor(globalThis, name) as PropertyDescriptor;
      Object.defineProperty(globalThis, name, { value: undefined, configurable: true });
      t.after(() => Object.defineProperty(globalThis, name, descriptor));
    }
    const whole = async (url: string, request: RequestInit) => {
      const response = await fetch(url, request);
      const text = await response.text();
      const { status, headers } = response;
      return { status, headers, text: async () => text, json: async () => JSON.parse(text) } as Response;
    };
    const client = await world.openSynced({ fetch: whole, poll: 20 });
    const states = new Set<boolean>();
    client.watchStatus(({ online }) => states.add(online));
    await client.bucket().increment("n");
    await world.api("POST", "keys/n", { op: "pncounter.add", value: 10 });
    await eventually(() => [client.bucket().get("n"), client.pending], [11, 0]);
    assert.deepEqual([...states], [true]);
  });

  test("pauses grow once every node has been tried, up to the bound", () => {
    const backoff = new Backoff(2, 1500);
    for (const most of [250, 250, 500, 500, 1000, 1000, ...Array(3000).fill(1500)]) {
      const pause = backoff.next();
      assert.ok(most / 2 <= pause && pause <= most, `${pause} for ${most}`);
    }
  });

  test("no write is lost or repeated through cuts, lost responses and restarts", async (t) => {
    const world = await World.start(t, { size: 2 });
    const devices = await Promise.all(
      [memoryStorage(), memoryStorage()].map(async (storage) => ({ storage, client: await world.open({ storage }) })),
    );
    let seed = 41;
    const pick = <T>(choices: readonly T[]): T => {
      seed = (seed * 48271) % 2147483647;
      return choices[seed % choices.length] as T;
    };
    const rounds = 60;
    for (let round = 0; round < rounds; round++) {
      const [device, link] = [pick(devices), pick(world.links)];
      await device.client.bucket().batch((batch) => {
        batch.increment(["product", "sold"]);
        batch.post(["product", "stock"], -1);
      });
      const restart = async () => {
        await device.client.close();
        device.client = await world.open({ storage: device.storage });
      };
      const repair = () => {
        link.mend();
        link.lose.clear();
      };
      await pick<() => unknown>([() => link.cut(), () => link.lose.add("upload"), repair, repair, restart])();
      await control("converge"); // lets requests get on their way
    }
    for (const link of world.links) {
      link.mend();
      link.lose.clear();
    }
    for (const { client } of devices) await synced(client);
    await control("converge");
    const expected = { sold: rounds, stock: -rounds };
    for (const node of [0, 1]) await eventually(() => world.read("product", node), expected);
    for (const { client } of devices) await eventually(() => client.bucket().get("product"), expected);
  });
});

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { type Bucket, memoryStorage, type RejectedWrite } from "../src/index.js";
import { deferred, gatedStorage, quotaExceeded } from "./support/storages.js";
import { eventually, synced, World } from "./support/world.js";

const EDITS: ((bucket: Bucket) => Promise<string>)[] = [
  (bucket) => bucket.update("product", { name: "Tea", size: { grams: 100, box: true }, note: null }),
  (bucket) => bucket.update("product", { size: { grams: 250 }, extra: {} }),
  (bucket) => bucket.delete(["product", "size", "box"]),
  (bucket) => bucket.increment(["product", "sold"], 3),
  (bucket) => bucket.add(["product", "tags"], "new"),
  (bucket) => bucket.add(["product", "tags"], "sale"),
  (bucket) => bucket.add(["product", "tags"], "sale"),
  (bucket) => bucket.discard(["product", "tags"], "new"),
  (bucket) => bucket.post(["product", "stock"], 5),
  (bucket) => bucket.count(["product", "stock"], 40),
  (bucket) => bucket.post(["product", "stock"], -2),
  (bucket) => bucket.increment("visits", 2n ** 60n),
  (bucket) => bucket.increment("visits", -1),
  (bucket) => bucket.set("greeting", { whole: ["value"] }),
  (bucket) => bucket.update("doomed", { only: 1 }),
  (bucket) => bucket.delete(["doomed", "only"]),
  (bucket) => bucket.add("emptied", 1),
  (bucket) => bucket.discard("emptied", 1),
  (bucket) => bucket.delete("old"),
  (bucket) => bucket.update("old", { reborn: true }),
];

const EDITED = [
  { key: "greeting", value: { whole: ["value"] } },
  { key: "old", value: { reborn: true } },
  {
    key: "product",
    value: { name: "Tea", size: { grams: 250 }, note: null, extra: {}, sold: 3, tags: ["sale"], stock: 38 },
  },
  { key: "visits", value: 2n ** 60n - 1n },
];

describe("writes", () => {
  test("made offline show at once, survive a restart, and end on the node as they were shown", async (t) => {
    const world = await World.start(t);
    const storage = memoryStorage();
    await world.api("PUT", "keys/old", { name: "Old" });
    const first = await world.openSynced({ storage });
    await world.goOffline(first);
    const stored = EDITS.map((edit) => edit(first.bucket()));
    assert.deepEqual([first.bucket().list(), first.pending], [EDITED, EDITS.length]);
    const ids = await Promise.all(stored);
    await first.close();
    const second = await world.open({ storage });
    assert.deepEqual([second.bucket().list(), second.unsent().map(({ id }) => id)], [EDITED, ids]);
    const lists: unknown[] = [];
    second.bucket().watchList("", (entries) => lists.push(entries));
    world.link.mend();
    await second.flush();
    assert.deepEqual((await world.openSynced()).bucket().list(), EDITED);
    assert.deepEqual([lists, second.status.rejected], [[EDITED], []]);
  });

  test("say that the key existed, unless this device has removed it", async (t) => {
    const world = await World.start(t);
    await world.api("PUT", "keys/old", { n: 1 });
    const client = await world.openSynced();
    await world.goOffline(client);
    await client.bucket().batch((batch) => {
      batch.update("new", { n: 2 });
      batch.delete("old");
      batch.update("old", { n: 3 });
    });
    await client.bucket().update("old", { n: 4 });
    const existed = client.unsent().flatMap(({ operations }) => operations.map((each) => each.existed));
    assert.deepEqual(existed, [undefined, true, undefined, undefined]);
  });

  test("name the fields that they edit, once they are too old for a node to know", async (t) => {
    const world = await World.start(t);
    const operations = [{ op: "map.update", key: "old", value: { n: 1 } }];
    const bucket = (await world.openSynced()).bucket().name;
    await world.api("POST", "sync/upload", { device: "first", bucket, writes: [{ seq: 1, time_ms: 1, operations }] });
    const storage = memoryStorage();
    const first = await world.openSynced({ storage });
    await world.goOffline(first);
    const now = Date.now;
    const clock = t.mock.method(Date, "now", () => now() - 2 * 3_600_000);
    await first.bucket().update("old", { n: 2, added: 3 });
    clock.mock.restore();
    await first.bucket().update("old", { n: 4 });
    await first.close();
    const sent = t.mock.method(globalThis, "fetch");
    world.link.mend();
    const client = await world.open({ storage });
    await client.flush();
    const bodies = sent.mock.calls.map((call) => String(call.arguments[1]?.body));
    const writes = bodies.filter((body) => body.includes('"writes"')).flatMap((body) => JSON.parse(body).writes);
    assert.deepEqual([writes[0].edits, writes.at(-1).edits], [[["old", "n"]], undefined]);
    assert.deepEqual(client.status.rejected, []);
  });

  test("resolve, and are sent, only once they are stored", async (t) => {
    const world = await World.start(t);
    const { storage, gate } = gatedStorage();
    const client = await world.openSynced({ storage });
    const disk = deferred();
    gate.before = () => disk.promise;
    let resolved = false;
    const write = client
      .bucket()
      .increment("n")
      .then(() => {
        resolved = true;
      });
    assert.deepEqual([await world.read("n"), client.bucket().get("n"), resolved], [undefined, 1, false]);
    assert.deepEqual(world.link.requests("upload"), []);
    disk.resolve();
    await write;
    await eventually(() => world.read("n"), 1);
  });

  test("that the device has no room for are undone and reported", async (t) => {
    const world = await World.start(t);
    const { storage, gate } = gatedStorage();
    const client = await world.openSynced({ storage });
    gate.before = quotaExceeded;
    await assert.rejects(client.bucket().increment("n", 100), { name: "StorageFull" });
    assert.deepEqual([client.bucket().get("n"), client.pending], [undefined, 0]);
    await world.api("PUT", "keys/news", "1");
    await eventually(() => client.status.error?.name, "StorageFull");
    gate.before = undefined;
    await client.bucket().increment("n");
    await synced(client);
    assert.deepEqual([await world.read("n"), client.bucket().get("news"), client.status.error], [1, 1, null]);
  });

  test("are sent from a device that is full when it starts", async (t) => {
    const world = await World.start(t);
    const { storage, gate } = gatedStorage();
    const first = await world.openSynced({ storage });
    await world.goOffline(first);
    await first.bucket().increment("n");
    await first.close();
    gate.before = quotaExceeded;
    world.link.mend();
    const second = await world.open({ storage });
    await eventually(() => world.read("n"), 1);
    assert.equal(second.status.error?.name, "StorageFull");
    gate.before = undefined;
    await synced(second);
    assert.deepEqual([await world.read("n"), second.bucket().get("n")], [1, 1]);
  });

  test("that a node refuses are undone and reported until dismissed, and block no others", async (t) => {
    const world = await World.start(t);
    const storage = memoryStorage();
    await world.api("POST", "keys/counter", { op: "pncounter.add", value: 7 });
    const client = await world.openSynced({ storage });
    const rejected: RejectedWrite[] = [];
    client.onRejected((write) => rejected.push(write));
    const bad = client.bucket().batch((batch) => {
      batch.increment("n", 100);
      batch.update("counter", { not: "a record" });
    });
    await client.bucket().increment("n");
    await synced(client);
    assert.deepEqual(
      rejected.map(({ id, error }) => [id, error.name]),
      [[await bad, "FieldTypeError"]],
    );
    assert.deepEqual([client.bucket().get("n"), client.bucket().get("counter"), await world.read("n")], [1, 7, 1]);
    await client.close();
    const again = await world.open({ storage });
    assert.deepEqual(again.status.rejected, rejected);
    await again.dismiss(await bad);
    assert.deepEqual(again.status.rejected, []);
  });

  test("that lose to a newer edit are reported, also if the first response is lost", async (t) => {
    const world = await World.start(t);
    const storage = memoryStorage();
    const client = await world.openSynced({ storage });
    const told: string[] = [];
    client.onSuperseded(({ id }) => told.push(id));
    await world.goOffline(client);
    const id = await client.bucket().update("product", { name: "Old" });
    await eventually(() => Date.now() > (client.unsent()[0]?.time ?? 0) + 1);
    await client.bucket().increment("n");
    await world.api("PATCH", "keys/product", { name: "New" });
    world.link.lose.add("upload");
    world.link.mend();
    await eventually(() => world.link.requests("upload").length > 1);
    world.link.lose.clear();
    await synced(client);
    assert.deepEqual([told, client.status.rejected], [[id], []]);
    await client.close();
    const again = await world.open({ storage });
    assert.deepEqual(again.status.superseded[0]?.operations[0]?.value, { name: "Old" });
    await again.dismiss(id);
    assert.deepEqual(again.status.superseded, []);
  });

  test("that are refused together all reach a listener that throws", async (t) => {
    const world = await World.start(t);
    await world.api("POST", "keys/counter", { op: "pncounter.add", value: 7 });
    const client = await world.openSynced();
    const logged = t.mock.method(console, "error", () => {});
    const told: string[] = [];
    client.onRejected(({ id }) => {
      told.push(id);
      throw new Error("a fault of the application");
    });
    const ids = await Promise.all([client.bucket().set("counter", 1), client.bucket().set("counter", 2)]);
    await synced(client);
    assert.deepEqual([told, logged.mock.callCount()], [ids, 2]);
  });

  test("too large for a proxy are split up, and only the one that never fits is rejected", async (t) => {
    const world = await World.start(t);
    const client = await world.openSynced();
    world.link.intercept = ({ body }) => (body.length > 1000 ? { status: 413, body: "<h1>Too large</h1>" } : undefined);
    await Promise.all(
      Array.from({ length: 21 }, (_, n) =>
        n === 10 ? client.bucket().set("large", "x".repeat(1000)) : client.bucket().increment("n"),
      ),
    );
    await synced(client);
    assert.deepEqual(
      [await world.read("n"), client.status.rejected.map(({ error }) => error.name)],
      [20, ["ValueTooLarge"]],
    );
  });

  test("are refused when they are invalid, the outbox is full, or the client is closed", async (t) => {
    const world = await World.start(t);
    world.link.cut();
    const client = await world.open({ outboxMax: 2 });
    const bucket = client.bucket();
    await assert.rejects(bucket.increment("n", 0.5), { name: "InvalidValue" });
    await assert.rejects(bucket.set("", 1), { name: "InvalidKey" });
    await assert.rejects(bucket.set("n", "x".repeat(5 << 20)), { name: "ValueTooLarge" });
    await assert.rejects(bucket.set("n", "茶".repeat(3 << 19)), { name: "ValueTooLarge" });
    await assert.rejects(
      bucket.batch(async (batch) => batch.increment("n")),
      { name: "BatchMisuse" },
    );
    await assert.rejects(
      bucket.batch((batch) => {
        for (let n = 0; n <= 100; n++) batch.increment("n");
      }),
      { name: "BatchTooLarge" },
    );
    await Promise.all([bucket.increment("n"), bucket.increment("n")]);
    await assert.rejects(bucket.increment("n"), { name: "OutboxFull" });
    await assert.rejects(client.flush({ signal: AbortSignal.timeout(1) }), { name: "TimeoutError" });
    const waiting = assert.rejects(client.flush(), { name: "Closed" });
    await client.close();
    await waiting;
    await assert.rejects(bucket.increment("n"), { name: "Closed" });
    assert.equal(bucket.get("n"), 2);
  });
});

import assert from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import { memoryStorage } from "../src/index.js";
import { entryKey } from "../src/state/entries.js";
import { Replica } from "../src/state/replica.js";
import { recordClock } from "../src/sync/clock.js";
import { Channel } from "../src/tabs/channel.js";
import { Table } from "../src/tabs/table.js";
import { dump, eventually, synced, World } from "./support/world.js";

const HOUR = 3_600_000;

/** Sets the device's clock wrong. The nodes are in another process, and keep the right time. */
function skewClock(t: TestContext, skew: number): void {
  const { now } = Date;
  Date.now = () => now() + skew;
  t.after(() => {
    Date.now = now;
  });
}

/** Waits until the nodes' clock is past a write's date, however far off the measured offset is. */
function passed(time: number | undefined, skew: number): Promise<void> {
  return eventually(() => Date.now() - skew > (time ?? Number.NaN) + 1);
}

describe("dates", () => {
  for (const connectedBefore of [true, false]) {
    test(`an offline edit loses to a newer one, on a fast clock (measured before: ${connectedBefore})`, async (t) => {
      const world = await World.start(t);
      skewClock(t, HOUR);
      if (!connectedBefore) world.link.cut();
      const client = await (connectedBefore ? world.openSynced() : world.open());
      await world.goOffline(client);
      await client.bucket().update("product", { name: "Old", origin: "Assam" });
      const margin = Date.now() - HOUR + 1000; // for the error of a measurement that is still to come
      await passed(connectedBefore ? client.unsent()[0]?.time : margin, HOUR);
      await world.api("PATCH", "keys/product", { name: "New" });
      world.link.mend();
      await synced(client);
      assert.deepEqual(await world.read("product"), { name: "New", origin: "Assam" });
      await eventually(() => client.bucket().get("product"), { name: "New", origin: "Assam" });
    });
  }

  test("an edit beats what the user saw, even after the clock was set back", async (t) => {
    const world = await World.start(t);
    await world.api("PATCH", "keys/product", { name: "Seen" });
    const client = await world.openSynced();
    await world.goOffline(client);
    skewClock(t, -HOUR);
    await client.bucket().update("product", { name: "Mine" });
    world.link.mend();
    await synced(client);
    assert.deepEqual(await world.read("product"), { name: "Mine" });
  });

  test("a write made while the clock still said 1970 is sent, also if the clock is then set too fast", async (t) => {
    const world = await World.start(t);
    world.link.cut();
    const client = await world.open();
    const clock = t.mock.method(Date, "now", () => 60_000);
    await client.bucket().increment("n");
    clock.mock.restore();
    skewClock(t, HOUR);
    world.link.mend();
    await eventually(() => client.pending === 0 || client.status.error?.name === "BadRequest");
    assert.deepEqual([client.pending, await world.read("n")], [0, 1]);
  });

  test("a sale made offline before a count is not subtracted from it", async (t) => {
    const world = await World.start(t);
    const client = await world.openSynced();
    world.link.intercept = ({ route }) => (route === "upload" ? { status: 503, body: "" } : undefined);
    await client.bucket().post("stock", -2);
    await passed(client.unsent()[0]?.time, 0);
    await world.api("POST", "keys/stock", { op: "ledger.count", value: [40, null] });
    await eventually(() => client.bucket().get("stock"), 40);
    world.link.intercept = undefined;
    await synced(client);
    assert.deepEqual([await world.read("stock"), client.bucket().get("stock")], [40, 40]);
  });

  test("a response that is read a minute late hardly moves the offset, but a clock that was set does", async (t) => {
    const world = await World.start(t);
    world.link.cut();
    const storage = memoryStorage();
    await (await world.open({ storage })).close();
    const opened = await storage("crdtsync/default/");
    const [contents, channel] = [await opened.load(), new Channel("clock")];
    t.after(() => channel.close());
    const device = JSON.parse(contents.entries.get(entryKey("device")) as string);
    const replica = new Replica(new Table(opened, channel, contents), device);
    // The clocks agree. The first request takes longer on its way there, because it has to connect.
    await recordClock(replica, 0, 250, 300);
    assert.equal(replica.device.offset, 100);
    await recordClock(replica, 1000, 1050, 61_000); // as when the screen is locked meanwhile
    assert.equal(replica.device.offset, 0);
    await recordClock(replica, 70_000 + HOUR, 70_050, 70_100 + HOUR);
    assert.equal(replica.device.offset, -HOUR);
  });

  test("answered writes are forgotten after 30 days", async (t) => {
    const world = await World.start(t);
    const storage = memoryStorage();
    const client = await world.openSynced({ storage });
    const id = await client.bucket().increment("n");
    await synced(client);
    await client.close();
    assert.ok((await dump(storage)).includes(id));
    skewClock(t, 31 * 24 * HOUR);
    const later = await world.openSynced({ storage });
    assert.deepEqual([(await dump(storage)).includes(id), later.bucket().get("n")], [false, 1]);
  });
});

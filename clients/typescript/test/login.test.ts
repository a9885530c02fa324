import assert from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import { memoryStorage, type RejectedWrite } from "../src/index.js";
import { control, dump, eventually, synced, World } from "./support/world.js";

const SUBSCRIPTIONS = [{ prefix: "product:" }, { prefix: "cost:" }];

function tokenOf(user: string, lifetime = 3600): Promise<string> {
  return control("token", { user, lifetime, roles: ["clerk", "buyer"] });
}

/** Anna is logged in on a device, and has a copy. `session.token` is what the application hands to the client. */
async function shop(t: TestContext, settings = {}) {
  const world = await World.start(t, { login: true, settings });
  await control("allow", {
    role: "login:clerk",
    rules: [
      ["read", "default", "product:"],
      ["write", "default", "product:"],
    ],
  });
  await control("allow", {
    role: "login:buyer",
    rules: [
      ["read", "default", "cost:"],
      ["write", "default", "cost:"],
    ],
  });
  await world.api("PUT", "keys/product:1", { name: "Tea" });
  await world.api("PUT", "keys/cost:1", { supplier: "Acme" });
  const session = { token: await tokenOf("anna"), refreshes: 0 };
  const token = ({ refresh }: { refresh: boolean }) => {
    session.refreshes += Number(refresh);
    return session.token;
  };
  const options = { storage: memoryStorage(), user: "anna", token, subscriptions: SUBSCRIPTIONS };
  const client = await world.openSynced(options);
  return { world, session, options, client, bucket: client.bucket() };
}

describe("login", () => {
  test("an expired token keeps the data and the writes, and a new one sends them", async (t) => {
    const { world, session, client, bucket } = await shop(t);
    session.token = await tokenOf("anna", -3600);
    client.reconnect();
    await bucket.increment(["product:1", "sold"]);
    await eventually(() => [client.status.error?.name, session.refreshes > 1], ["Unauthenticated", true]);
    assert.deepEqual([client.online, client.pending, bucket.get("product:1")], [false, 1, { name: "Tea", sold: 1 }]);
    session.token = await tokenOf("anna");
    await synced(client);
    assert.deepEqual(await world.read("product:1"), { name: "Tea", sold: 1 });
  });

  test("a token source that fails, hangs or returns nonsense is asked again, and no token shows in errors", async (t) => {
    const { world, session, options, client } = await shop(t);
    await client.close();
    const answers = [() => Promise.reject(new Error("offline")), () => new Promise<string>(() => {}), () => "secret\n"];
    const again = await world.open({ ...options, timeout: 300, token: () => answers.shift()?.() ?? session.token });
    const errors = new Set<string>();
    again.watchStatus(({ error }) => error?.name === "TokenUnavailable" && errors.add(error.message));
    await synced(again);
    assert.ok(errors.size >= 2 && answers.length === 0);
    assert.doesNotMatch([...errors].join(), /secret/);
  });

  test("a denied write is undone, and the others go through", async (t) => {
    const { world, client, bucket } = await shop(t);
    await Promise.all([bucket.set("salary:anna", 1_000_000), bucket.increment(["product:1", "sold"])]);
    await synced(client);
    assert.deepEqual(
      client.status.rejected.map(({ error }) => error.name),
      ["Denied"],
    );
    assert.deepEqual(await world.read("product:1"), { name: "Tea", sold: 1 });
  });

  test("withdrawn access drops the data and hands over the unsent writes; the data returns with the access", async (t) => {
    const { world, options, client, bucket } = await shop(t);
    await bucket.update("product:1", { note: "answered" });
    await synced(client);
    await world.goOffline(client);
    const id = await bucket.post(["product:1", "stock"], -2, { id: "sale-1" });
    const handed: RejectedWrite[] = [];
    client.onRejected((write) => handed.push(write));
    await control("block", { user: "anna" });
    world.link.mend();
    await eventually(
      () => handed.map((write) => [write.id, write.error.name, write.operations[0]?.value]),
      [[id, "AccessWithdrawn", ["sale-1", -2]]],
    );
    assert.deepEqual([bucket.list(), client.pending, client.status.withdrawn.length], [[], 0, 2]);
    assert.doesNotMatch(await dump(options.storage, "anna"), /Tea|Acme|answered/);
    await control("unblock", { user: "anna" });
    await eventually(() => [bucket.get("product:1"), client.status.error], [{ name: "Tea", note: "answered" }, null]);
  });

  test("blocking a connected user ends the feed and drops the data", async (t) => {
    const { options, client, bucket } = await shop(t);
    await control("block", { user: "anna" });
    await eventually(() => [bucket.list(), client.status.error?.name], [[], "AccessWithdrawn"]);
    assert.doesNotMatch(await dump(options.storage, "anna"), /Tea|Acme/);
  });

  test("a lost role drops only the data that it gave", async (t) => {
    const { world, options, client, bucket } = await shop(t);
    await Promise.all([bucket.update("cost:1", { note: "Bribe" }), bucket.update("product:1", { name: "Kept" })]);
    await synced(client);
    await control("remove_role", { role: "login:buyer" });
    await eventually(() => client.status.withdrawn, [{ bucket: "default", prefix: "cost:" }]);
    await Promise.all([bucket.update("cost:1", { cents: 1 }), bucket.update("product:1", { name: "Green tea" })]);
    await synced(client);
    assert.deepEqual(bucket.list(), [{ key: "product:1", value: { name: "Green tea" } }]);
    assert.deepEqual([client.status.rejected.length, await world.read("product:1")], [1, { name: "Green tea" }]);
    assert.doesNotMatch(await dump(options.storage, "anna"), /Acme|Bribe/);
    assert.match(await dump(options.storage, "anna"), /Kept/);
  });

  test("a role that was lost while offline takes its part of a wider subscription along", async (t) => {
    const { world, options, client: first } = await shop(t);
    await first.logout();
    const client = await world.openSynced({ ...options, subscriptions: [{}] });
    await client.bucket().update("cost:1", { note: "Bribe" });
    await client.bucket().update("product:1", { name: "Kept" });
    await client.bucket().update("product:1", { name: "Tea" });
    await synced(client);
    await world.goOffline(client);
    await control("remove_role", { role: "login:buyer" });
    world.link.mend();
    await synced(client);
    assert.doesNotMatch(await dump(options.storage, "anna"), /Acme|Bribe/);
    assert.match(await dump(options.storage, "anna"), /Kept/);
  });

  test("logging out keeps answered writes that a node turns out to lack, also after a restart", async (t) => {
    const world = await World.start(t, { size: 2 });
    const storage = memoryStorage();
    const client = await world.openSynced({ storage });
    await control("partition");
    const id = await client.bucket().increment("n", 3);
    await synced(client);
    world.links[1].intercept = ({ route }) => (route === "upload" ? { status: 503, body: "" } : undefined);
    world.link.cut();
    await eventually(() => world.links[1].requests("upload").length > 0);
    await assert.rejects(client.logout(), { name: "UnsentWrites" });
    await client.close();
    world.links[1].cut();
    const again = await world.open({ storage });
    assert.deepEqual([again.pending, again.unsent()[0]?.id], [1, id]);
    await assert.rejects(again.logout(), { name: "UnsentWrites" });
    world.links[1].intercept = undefined;
    world.links[1].mend();
    await again.flush();
    await again.logout();
    assert.equal(await world.read("n", 1), 3);
  });

  test("another user on the device neither sees nor sends the first one's data", async (t) => {
    const { world, session, options, client, bucket } = await shop(t);
    await world.goOffline(client);
    await bucket.increment(["product:1", "sold"]);
    const annas = session.token;
    session.token = await tokenOf("bén");
    client.reconnect();
    const second = await world.open({ ...options, user: "bén" });
    assert.deepEqual([second.bucket().list(), second.pending], [[], 0]);
    world.link.mend();
    await synced(second);
    await eventually(() => client.status.error?.name, "WrongUser");
    assert.deepEqual([world.link.requests("upload"), client.pending], [[], 1]);
    session.token = annas;
    await synced(client);
    assert.deepEqual(await world.read("product:1"), { name: "Tea", sold: 1 });
  });

  test("the node is asked whose an opaque token is", async (t) => {
    const world = await World.start(t, { login: true });
    let token = await control<string>("cluster_token", { user: "ben" });
    const client = await world.open({ user: "anna", token: () => token });
    await client.bucket().increment("n");
    await eventually(() => client.status.error?.name, "WrongUser");
    token = "crdtsync_unknown";
    await eventually(() => client.status.error?.name, "Unauthenticated");
    assert.deepEqual([world.link.requests("upload"), world.link.requests("feed")], [[], []]);
    token = await control<string>("cluster_token", { user: "anna" });
    await synced(client);
    assert.equal(await world.read("n"), 1);
  });

  test("a user over the rate limit waits as told, and loses nothing", async (t) => {
    const { world, client, bucket } = await shop(t, { user_rate_max: 1 });
    const limited = () => client.status.error?.name === "TooManyRequests";
    let sold = 0;
    while (!limited()) {
      await bucket.increment(["product:1", "sold"]);
      sold++;
      await eventually(() => client.pending === 0 || limited());
    }
    const requests = world.link.requests("upload").length;
    await synced(client);
    assert.equal(world.link.requests("upload").length, requests + 1);
    assert.deepEqual(await world.read("product:1"), { name: "Tea", sold });
  });

  test("logging out wipes the data in every tab, but discards unsent writes only if forced", async (t) => {
    const { world, options, client, bucket } = await shop(t);
    const tab = await world.openSynced(options);
    await world.goOffline(client);
    await tab.bucket().increment(["product:1", "sold"]);
    await assert.rejects(client.logout(), { name: "UnsentWrites" });
    assert.deepEqual(bucket.get("product:1"), { name: "Tea", sold: 1 });
    await client.logout({ force: true });
    await eventually(() => tab.status.closed);
    await assert.rejects(tab.bucket().increment("product:2"), { name: "LoggedOut" });
    assert.deepEqual([bucket.list(), tab.bucket().list(), await dump(options.storage, "anna")], [[], [], ""]);
    world.link.mend();
    const next = await world.openSynced(options);
    await next.bucket().increment(["product:1", "sold"], 5);
    await next.flush();
    await next.logout();
    assert.deepEqual(
      [await world.read("product:1"), await dump(options.storage, "anna")],
      [{ name: "Tea", sold: 5 }, ""],
    );
  });
});

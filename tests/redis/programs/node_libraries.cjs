// Uses express-rate-limit, rate-limiter-flexible and Socket.IO's adapter. Its arguments are the URLs of two nodes.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { createAdapter } = require("@socket.io/redis-adapter");
const express = require("express");
const { rateLimit } = require("express-rate-limit");
const Redis = require("ioredis");
const { RedisStore } = require("rate-limit-redis");
const { RateLimiterRedis } = require("rate-limiter-flexible");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");

const [east, west] = process.argv.slice(2);

async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

async function useExpressRateLimit() {
  const client = await createClient({ url: east }).connect();
  const store = new RedisStore({ sendCommand: (...words) => client.sendCommand(words) });
  const app = express().use(rateLimit({ windowMs: 600_000, limit: 3, store }), (_, response) => response.end());
  const url = await listen(createServer(app));
  const responses = await Promise.all(Array.from({ length: 20 }, () => fetch(url)));
  assert.deepEqual(responses.map((each) => each.status).sort(), [...Array(3).fill(200), ...Array(17).fill(429)]);
}

async function useRateLimiterFlexible() {
  const limiter = new RateLimiterRedis({ storeClient: new Redis(east), points: 3, duration: 600 });
  const results = await Promise.allSettled(Array.from({ length: 20 }, () => limiter.consume("ada")));
  assert.equal(results.filter((each) => each.status === "fulfilled").length, 3);
  assert.equal((await limiter.get("ada")).consumedPoints, 20);
}

async function chatSite(url) {
  const http = createServer(), subscriber = new Redis(url);
  const server = new Server(http, { adapter: createAdapter(new Redis(url), subscriber, { requestsTimeout: 60_000 }) });
  server.on("connection", (socket) => socket.join("lobby"));
  await subscriber.ping();
  const visitor = io(await listen(http));
  visitor.on("where", (answer) => answer(url));
  await once(visitor, "connect");
  return { server, visitor };
}

async function useSocketIo() {
  const one = await chatSite(east), other = await chatSite(west);
  const heard = once(other.visitor, "news");
  one.server.to("lobby").emit("news", "hello");
  assert.deepEqual(await heard, ["hello"]);
  assert.equal((await other.server.fetchSockets()).length, 2);
  assert.deepEqual((await one.server.timeout(60_000).emitWithAck("where")).sort(), [east, west].sort());
}

useExpressRateLimit().then(useRateLimiterFlexible).then(useSocketIo).then(() => {
  process.stdout.write("done\n", () => process.exit());
});

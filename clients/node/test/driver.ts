// Runs the commands of the shared cases. clients/tests/harness.py describes the protocol and the application.

import dns from "node:dns";
import { once } from "node:events";
import { existsSync, readFileSync } from "node:fs";
import { type RequestListener, type Server, ServerResponse } from "node:http";
import type { AddressInfo, LookupFunction, Socket } from "node:net";
import { createInterface } from "node:readline";
import { pipeline, Readable } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import express from "express";
import { rateLimit as expressRateLimit, type Options } from "express-rate-limit";
import fastify, { type RouteHandlerMethod } from "fastify";
import { type Attributes, Client, type Hold, type Limits, type MiddlewareOptions } from "leasehold";
import { rateLimit } from "leasehold/express";
import { LeaseholdStore } from "leasehold/express-rate-limit";
import { rateLimit as plugin } from "leasehold/fastify";

interface Command {
  do:
    | "connect"
    | "resolve"
    | "close"
    | "serve"
    | "warnings"
    | "burst"
    | "check"
    | "peek"
    | "report"
    | "refund"
    | "reset"
    | "reserve"
    | "settle"
    | "renew"
    | "hold"
    | "usage"
    | "set_override"
    | "list_overrides"
    | "remove_override";
  target: string;
  addresses: string[];
  domain: string;
  on_unavailable: "allow" | "deny";
  timeout_ms: number;
  api_key?: string;
  tls?: Record<string, string>;
  alpn?: string[];
  ips: string[];
  stall?: boolean;
  attributes: Attributes;
  calls: number;
  stall_ms?: number;
  cost?: number;
  rule: string;
  limits?: Limits;
  limit: string | number;
  burst?: number;
  ttl_ms?: number;
  reservation?: string;
  costs?: Record<string, number>;
  true_cost?: number;
  block?: string;
  crash?: boolean;
  request_id?: string;
  max_wait_ms?: number;
  deadline_ms?: number;
  count_if?: Record<string, number[]>;
  trusted_proxies?: string[];
  forwarded_header?: string;
  ipv6_prefix?: number;
  store?: Partial<Options>;
  unprotected?: boolean;
  stacked?: boolean;
}

type Request = Pick<express.Request, "headers">;

let client: Client;
let warnings: string[] = [];

function connect(command: Command): Client {
  const files = Object.entries(command.tls ?? {}).map(([name, file]) => [name, readFileSync(file)]);
  return new Client({
    addresses: command.addresses,
    domain: command.domain,
    onUnavailable: command.on_unavailable,
    timeoutMs: command.timeout_ms,
    apiKey: command.api_key,
    tls: command.tls && { ...Object.fromEntries(files), ALPNProtocols: command.alpn },
    logger: { warn: (message) => warnings.push(message) },
  });
}

function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

const realLookup = dns.lookup;

function resolve({ ips, stall, stall_ms }: Command): void {
  const lookup: LookupFunction = (host, options, callback) => {
    if (host !== "leasehold.test") return realLookup(host, options, callback);
    const found = ips.map((address) => ({ address, family: 4 }));
    if (!stall) setImmediate(callback, ips.length > 0 ? null : new Error("no such host"), found);
    if (stall_ms) setImmediate(block, stall_ms);
    stall_ms = 0;
  };
  Object.assign(dns, { lookup });
}

function options(command: Command, attribute = "user"): MiddlewareOptions<Request> {
  const counted = Object.entries(command.count_if ?? {});
  return {
    client,
    attributes: ({ headers }) => ({ [attribute]: headers["x-user"] }),
    cost: ({ headers }) => Number(headers["x-cost"] ?? 1),
    limits: async ({ headers }) => ({ tokens: headers["x-limit"]?.toString() }),
    skip: ({ headers }) => "x-skip" in headers,
    countIf: Object.fromEntries(counted.map(([rule, statuses]) => [rule, (status) => statuses.includes(status)])),
    maxWaitMs: command.max_wait_ms,
    trustedProxies: command.trusted_proxies,
    forwardedHeader: command.forwarded_header,
    ipv6Prefix: command.ipv6_prefix,
  };
}

async function work({ headers }: Request): Promise<number> {
  if (headers["x-sleep-ms"]) await sleep(Number(headers["x-sleep-ms"]));
  if (headers["x-block"]) await whileExists(String(headers["x-block"]));
  if (headers["x-stream"]) return 200;
  if (headers["x-status"] === "crash") throw new Error("crash");
  return Number(headers["x-status"] ?? 200);
}

async function whileExists(file = "", signal?: AbortSignal): Promise<void> {
  while (existsSync(file) && !signal?.aborted) await sleep(5);
}

async function* stream({ headers }: Request): AsyncGenerator<string> {
  while (existsSync(String(headers["x-stream"]))) yield await sleep(5, ".");
  if (headers["x-status"] === "crash") throw new Error("crash");
}

/** Routes upgrades as @fastify/websocket does. */
function routeUpgrades(server: Server, route: RequestListener): void {
  server.on("upgrade", (request, socket: Socket) => {
    const response = new ServerResponse(request);
    response.assignSocket(socket.on("error", () => {}));
    route(request, response);
  });
}

function upgrade({ headers, socket }: Pick<express.Request, "headers" | "socket">): void {
  if (headers["x-status"]) {
    socket.once("finish", socket.destroy).end(`HTTP/1.1 ${headers["x-status"]} Refused\r\n\r\n`);
    return;
  }
  socket.write("HTTP/1.1 101 Switching Protocols\r\n\r\n");
  socket.on("end", () => socket.end()).resume();
}

async function use(hold: Hold, command: Command): Promise<boolean> {
  await whileExists(command.block, hold.signal);
  hold.cost = command.true_cost;
  Object.assign(hold.costs, command.costs);
  if (command.crash) throw new Error("crash");
  return hold.signal.aborted;
}

async function reserveAndCancel({ attributes, block, request_id: requestId }: Command): Promise<void> {
  const controller = new AbortController();
  client.reserve(attributes, { requestId, signal: controller.signal }).catch(() => {});
  await whileExists(block);
  controller.abort();
}

async function serveExpress(command: Command): Promise<number> {
  const framework: typeof express = command.target === "express4" ? require("express4") : express;
  const app = framework().set("env", "test");
  const handler: express.RequestHandler = (request, response, next) => {
    if (request.headers.upgrade) return upgrade(request);
    work(request)
      .then((status) => {
        if (request.headers["x-stream"]) pipeline(stream(request), response, () => {});
        else response.status(status).send("handled");
      })
      .catch(next);
  };
  if (command.store) {
    const store = new LeaseholdStore({ client, attributes: command.attributes });
    app.use(expressRateLimit({ ...command.store, store }));
    app.use(async (request, _response, next) => {
      if (request.headers["x-reset-key"]) await store.resetKey(String(request.ip));
      next();
    });
  } else if (!command.unprotected) {
    app.use(rateLimit(options(command)));
  }
  if (command.stacked) app.use(rateLimit(options(command, "inner")));
  app.all(command.target === "express4" ? "/api/*" : "/api/*rest", (_request, _response, next) => next());
  app.use("/api/v1", framework.Router().post("/login", handler));
  app.use("/myOrgs/:org", framework.Router().get("/apiKeys", handler));
  app.use("/items", framework.Router().get("/", handler));
  app.use("/admin", framework().post("/login", handler));
  app.get("/users/:id", handler);
  app.get(command.target === "express4" ? "/docs/*" : "/docs/*rest", handler);
  app.use("/legacy", handler);
  app.get(["/logIn", "/signIn"], handler);
  app.get(command.target === "express4" ? "/myFiles/:name?" : "/myFiles{/:name}", handler);
  app.get("/reports/:name.json", handler);
  app.get(/^\/old.*x$/i, handler);
  const server = app.listen(0, "127.0.0.1");
  routeUpgrades(server, app);
  await once(server, "listening");
  return (server.address() as AddressInfo).port;
}

async function serveFastify(command: Command): Promise<number> {
  const app = fastify({ routerOptions: { caseSensitive: false, ignoreDuplicateSlashes: true } });
  const handler: RouteHandlerMethod = async (request, reply) => {
    if (request.headers.upgrade) return upgrade(reply.hijack().request);
    reply.code(await work(request));
    return reply.send(request.headers["x-stream"] ? Readable.from(stream(request)) : "handled");
  };
  routeUpgrades(app.server, app.routing);
  if (!command.unprotected) app.register(plugin, options(command));
  if (command.stacked) app.register(plugin, options(command, "inner"));
  app.register(async (group) => group.post("/login", handler), { prefix: "/api/v1" });
  app.register(async (group) => group.get("/apiKeys", handler), { prefix: "/myOrgs/:org" });
  app.register(async (group) => group.get("/", handler), { prefix: "/items" });
  app.post("/admin/login", handler);
  app.get("/docs/*", handler);
  app.get("/legacy/*", handler);
  app.get("/users/:id", handler);
  await app.listen({ port: 0, host: "127.0.0.1" });
  return (app.server.address() as AddressInfo).port;
}

async function run(command: Command): Promise<unknown> {
  const { attributes, cost, limits, rule, request_id: requestId, max_wait_ms: maxWaitMs } = command;
  switch (command.do) {
    case "connect":
      await client?.close();
      client = connect(command);
      warnings = [];
      return null;
    case "resolve":
      return resolve(command);
    case "warnings":
      return warnings.join("\n");
    case "serve":
      return command.target === "fastify" ? serveFastify(command) : serveExpress(command);
    case "close":
      return client.close();
    case "burst": {
      const statuses = Array.from({ length: command.calls }, async () => (await client.check(attributes)).status);
      block(command.stall_ms ?? 0);
      return Promise.all(statuses);
    }
    case "check":
    case "reserve":
    case "peek": {
      if (command.block) return reserveAndCancel(command);
      const signal = command.deadline_ms ? AbortSignal.timeout(command.deadline_ms) : undefined;
      const decision = await client[command.do](attributes, { cost, limits, requestId, maxWaitMs, signal });
      const remaining = decision.matched.map((rule) => rule.remaining);
      return {
        status: decision.status,
        degraded: decision.degraded,
        retry_ms: decision.retryAfterMs ?? 0,
        remaining,
        reservation: decision.reservation,
        request_id: decision.requestId,
      };
    }
    case "settle":
      return client.settle(command.reservation, { cost, costs: command.costs });
    case "renew":
      return client.renew(command.reservation);
    case "hold":
      return client.hold(attributes, (hold) => use(hold, command), { cost, limits });
    case "usage":
      return (await client.usage(attributes, { limits })).map((usage) => {
        const { resetAfterMs, lockedForMs, crashCharge, ...rest } = usage;
        return { ...rest, reset_ms: resetAfterMs, locked_ms: lockedForMs, crash_charge: crashCharge };
      });
    case "set_override":
      return client.setOverride(rule, attributes, command.limit, { burst: command.burst, ttlMs: command.ttl_ms });
    case "list_overrides":
      return (await client.listOverrides()).map(({ expiresAt, ...rest }) => ({
        burst: 0,
        ...rest,
        expires_ms: expiresAt?.getTime() ?? 0,
      }));
    case "remove_override":
      return client.removeOverride(rule, attributes);
    case "reset":
      return client.reset(attributes, { rule });
    default:
      return client[command.do](attributes, { cost, limits, rule, requestId });
  }
}

createInterface(process.stdin)
  .on("close", () => process.exit())
  .on("line", (line) =>
    run(JSON.parse(line)).then(
      (result) => console.log(JSON.stringify({ result })),
      (error) => console.log(JSON.stringify({ error: String(error), request_id: error.requestId })),
    ),
  );

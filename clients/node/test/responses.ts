// Responses that the shared application cannot give. Takes the address of a server that settles slowly.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { type IncomingMessage, ServerResponse } from "node:http";
import { connect } from "node:http2";
import type { AddressInfo, Socket } from "node:net";
import { PassThrough } from "node:stream";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import express from "express";
import fastify from "fastify";
import { Client } from "leasehold";
import { rateLimit } from "leasehold/express";
import { rateLimit as plugin } from "leasehold/fastify";

/** Refuses a request while another is unsettled: "basic" for its tokens, and "quotas" for its slot. */
function options(domain: string) {
  const client = new Client({ addresses: String(process.argv[2]), domain, onUnavailable: "deny", timeoutMs: 60_000 });
  const user = randomUUID();
  return { client, attributes: () => ({ user }), cost: () => 3, countIf: { "*": () => false } };
}

test("a response passes two limiters, and outlives a shutdown", async (t) => {
  const body = "x".repeat(1_000_000);
  const server = express()
    .use(rateLimit(options("basic")), rateLimit(options("quotas")))
    .get("/", (_request, response) => response.send(body))
    .get("/last", (_request, response) => {
      response.send("last");
      server.close();
    })
    .listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  assert.equal(await (await fetch(origin)).text(), body);
  assert.equal(await (await fetch(`${origin}/last`)).text(), "last");
});

for (const domain of ["basic", "quotas"]) {
  test(`an injected request does not overtake a settlement (${domain})`, async () => {
    const app = fastify().register(plugin, options(domain)).register(plugin, options("quotas"));
    app.get("/", async () => "handled");
    for (const payloadAsStream of [false, true, false]) {
      assert.equal(await text((await app.inject({ url: "/", payloadAsStream })).stream()), "handled");
    }
  });

  test(`a handshake without a socket of its own, as from injectWS, is checked (${domain})`, async () => {
    const limiter = options(domain);
    const app = fastify().register(plugin, { ...limiter, countIf: { "*": (status) => status !== 101 } });
    // The stream of @fastify/websocket lacks this property.
    const socket = Object.defineProperty(new PassThrough(), "writableCorked", { value: undefined });
    await app.get("/", (_request, reply) => void reply.hijack().raw.socket?.write("HTTP/1.1 101 ")).ready();
    const request = { method: "GET", url: "/", headers: {} } as IncomingMessage;
    const response = new ServerResponse(request);
    response.assignSocket(socket as unknown as Socket);
    app.routing(request, response);
    assert.equal(String(await once(socket, "data")), "HTTP/1.1 101 ");
    await once(socket.destroy(), "close");
    await limiter.client.close();
    const usage = await limiter.client.usage(limiter.attributes());
    assert.deepEqual(new Set(usage.map(({ used }) => used)), new Set([0]));
  });

  test(`a hook's refusal ends the request over HTTP/2 and inject (${domain})`, async (t) => {
    const handler = t.mock.fn(async () => "handled");
    const app = fastify({ http2: true });
    await app.register(plugin, options(domain));
    app.addHook("preHandler", async (_request, reply) => void reply.code(401).send("refused"));
    const session = connect(await app.get("/", handler).listen({ port: 0, host: "127.0.0.1" }));
    t.after(() => session.close(() => app.close()));
    for (const _ of [1, 2]) assert.equal(await text(session.request()), "refused");
    assert.equal((await app.inject("/")).body, "refused");
    assert.equal(handler.mock.callCount(), 0);
  });
}

// WebSockets that are routed as express-ws routes them. Takes the address of a server.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { ServerResponse } from "node:http";
import { type AddressInfo, connect, type Socket } from "node:net";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import express, { type ErrorRequestHandler, type Express, type RequestHandler } from "express";
import { Client } from "leasehold";
import { rateLimit } from "leasehold/express";

function limiter(domain: string, cost = () => 1): RequestHandler {
  const client = new Client({ addresses: String(process.argv[2]), domain, onUnavailable: "deny", timeoutMs: 60_000 });
  const user = randomUUID();
  return rateLimit({ client, cost, attributes: () => ({ user }) });
}

/** Returns a function that opens a connection, sends "first" at once, and returns the answer. */
async function serve(t: TestContext, app: Express): Promise<(path: string) => Promise<string>> {
  const server = app.set("env", "test").listen(0, "127.0.0.1");
  t.after(() => server.close());
  server.on("upgrade", (request, socket: Socket, head) => {
    // ws reads from the start, and drops a message that has no listener.
    socket.unshift(head);
    socket.on("data", (data) => socket.emit("message", data) || socket.end("lost"));
    Object.assign(request, { ws: socket, wsHandled: false, url: request.url?.replace(/\/?$/, "/.websocket") });
    const writeHead = (status: number) => socket.writableEnded || socket.removeAllListeners("data").end(String(status));
    app(request, Object.assign(new ServerResponse(request), { writeHead }));
  });
  await once(server, "listening");
  return (path) => {
    const socket = connect((server.address() as AddressInfo).port, "127.0.0.1");
    socket.write(`GET ${path} HTTP/1.1\r\nhost: test\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\nfirst`);
    return text(socket);
  };
}

const echo: RequestHandler = ({ socket }) => void socket.once("message", (data) => socket.end(data));

test("a message that arrives during the checks reaches the handler", async (t) => {
  const open = await serve(t, express().use(limiter("basic"), limiter("quotas")).get("/.websocket", echo));
  assert.equal(await open("/"), "first");
});

for (const [route, path] of [
  ["/items", "/Items/"],
  ["/myOrgs/:org/apiKeys", "/myorgs/7/apikeys"],
] as const) {
  test(`a rule for ${route} applies to its WebSocket`, async (t) => {
    const open = await serve(t, express().use(limiter("routes")).get(`${route}/.websocket`, echo));
    assert.deepEqual([await open(path), await open(path)], ["first", "429"]);
  });
}

test("a connection whose check throws is read again, so that it can close", async (t) => {
  const failing = limiter("basic", () => assert.fail("no cost"));
  const report: ErrorRequestHandler = (_error, { socket }, _response, _next) =>
    void socket.removeAllListeners("data").end(`paused: ${socket.isPaused()}`);
  const open = await serve(t, express().use(failing, report));
  assert.equal(await open("/"), "paused: false");
});

// Routers that the shared application does not have. Takes the address of a server.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import fastify, { type FastifyInstance } from "fastify";
import { Client } from "leasehold";
import { rateLimit } from "leasehold/fastify";

/** Each id may be requested once. */
async function statuses(app: FastifyInstance, urls: string[], domain = "routes"): Promise<number[]> {
  const addresses = String(process.argv[2]);
  const client = new Client({ addresses, domain, onUnavailable: "deny", timeoutMs: 60_000 });
  const user = randomUUID();
  await app.register(rateLimit, { client, attributes: () => ({ user }) });
  app.get("/users/:id", async () => "handled");
  const result = [];
  for (const url of urls) result.push((await app.inject(url)).statusCode);
  return result;
}

test("a semicolon ends the path if the router says so", async () => {
  const semicolon = { useSemicolonDelimiter: true, caseSensitive: true };
  for (const options of [semicolon, { routerOptions: semicolon }]) {
    assert.deepEqual(await statuses(fastify(options), ["/users/7", "/users/7;a/b"]), [200, 429]);
  }
});

test("otherwise the path goes on after a semicolon", async () => {
  const app = fastify().get("/users/:id/posts", async () => "handled");
  assert.deepEqual(await statuses(app, ["/users/7", "/users/7;a/posts"]), [200, 200]);
});

test("an asterisk in place of the first slash is limited", async () => {
  // The router of Fastify 5.2 routes this, and the installed one does not.
  const app = fastify().addHook("onRequest", async ({ raw }) => {
    raw.url = raw.url?.replace("/", "*");
  });
  assert.deepEqual(await statuses(app, ["/users/7", "/users/7"]), [200, 429]);
});

test("an empty parameter is limited", async () => {
  for (const [route, url] of [
    ["/orgs/:org/keys", "/orgs//keys"],
    ["/orgs/:org(^[^/]*$)/keys", "/orgs//keys"],
    ["/drives/:drive/files/*", "/drives//files/a/b"],
  ] as const) {
    const app = fastify().get(route, async () => "handled");
    assert.deepEqual(await statuses(app, [url, url]), [200, 429], route);
  }
  assert.deepEqual(await statuses(fastify(), ["/users/", "/users/?a"]), [200, 429]);
});

test("a slash that the router ignores is no empty parameter", async () => {
  const duplicates = { ignoreDuplicateSlashes: true };
  for (const options of [duplicates, { routerOptions: duplicates }]) {
    const urls = ["/users/7", "/users//7", "/users/", "//users//"];
    assert.deepEqual(await statuses(fastify(options), urls), [200, 429, 200, 429]);
  }
});

test("an optional parameter that is empty is absent", async () => {
  const app = fastify().get("/items/:id?", async () => "handled");
  assert.deepEqual(await statuses(app, ["/items", "/items/"]), [200, 429]);
});

for (const [route, first, same, other] of [
  ["/pre*", "/pre/x", ["/PRE/x", "/%50re/x"], "/pre/X"],
  ["/v1/myPre*", "/v1/myPre%2541", ["/V1/MYPRE%2541", "/v1/mypre%2541"], "/v1/myPreA"],
  ["/team-:team/keys", "/team-A/keys", ["/TEAM-A/KEYS"], "/team-a/keys"],
  ["/é::x:id", "/%C3%A9:xA", ["/%C3%89:XA"], "/%C3%A9:xa"],
] as const) {
  test(`a router that ignores case counts all spellings of ${route} together`, async () => {
    const app = fastify({ routerOptions: { caseSensitive: false } }).get(route, async () => "handled");
    assert.deepEqual(await statuses(app, [first, ...same, other], "paths"), [200, ...same.map(() => 429), 200]);
  });
}

test("a handler that calls the not-found handler is charged once", async () => {
  const client = new Client({
    addresses: String(process.argv[2]),
    domain: "quotas",
    onUnavailable: "deny",
    timeoutMs: 60_000,
  });
  const attributes = { user: randomUUID() };
  const app = fastify();
  await app.register(rateLimit, { client, hook: "preHandler", attributes: () => attributes });
  app.get("/", (_request, reply) => reply.callNotFound());
  app.setNotFoundHandler((_request, reply) => reply.code(404).send());
  assert.equal((await app.inject("/")).statusCode, 404);
  const used = (await client.usage(attributes)).map((usage) => usage.used);
  assert.deepEqual(used, [1, 0]);
});

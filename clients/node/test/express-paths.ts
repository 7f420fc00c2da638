// The path that counts, for routes that the shared application does not have. Takes the address of a server.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { type TestContext, test } from "node:test";
import express, { type ErrorRequestHandler, type Express, type RequestHandler } from "express";
import { Client } from "leasehold";
import { rateLimit } from "leasehold/express";

const handler: RequestHandler = (_request, response) => void response.end();
const pass: RequestHandler = (_request, _response, next) => next();

function limiter(domain: string): RequestHandler {
  const client = new Client({ addresses: String(process.argv[2]), domain, onUnavailable: "deny", timeoutMs: 60_000 });
  const user = randomUUID();
  return rateLimit({ client, attributes: () => ({ user }) });
}

async function check(t: TestContext, app: Express, expected: Record<string, number>): Promise<void> {
  const server = app.set("env", "test").listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const statuses: Record<string, number> = {};
  for (const path of Object.keys(expected)) {
    const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}${path}`;
    statuses[path] = (await fetch(url, { headers: { connection: "close" } })).status;
  }
  assert.deepEqual(statuses, expected);
}

/** Each bucket may be requested once, and an override blocks `Evil`. */
const BUCKETS = {
  "/files/Evil/x.json": 429,
  "/FILES/%45vil/X.JSON": 429,
  "/files/evil/x.json": 200,
  "/files/aB/x.json": 200,
  "/files/Ab/x.json": 200,
  "/FILES/aB/x.JSON/": 429,
  "/FILES/FILES/x.json": 200,
  "/files/FILES/x.json": 429,
  "/files/files/x.json": 200,
};

for (const [version, framework] of [[5, express] as const, [4, require("express4") as typeof express] as const]) {
  const rest = version === 4 ? "*" : "*rest";
  const optional = (name: string): string => (version === 4 ? `/:${name}?` : `{/:${name}}`);
  const inner = (route: string): Express => framework().get(route, handler);

  const buckets: Record<string, (app: Express) => unknown> = {
    "a plain route": (app) => app.get("/files/:bucket/x.json", handler),
    "a wildcard": (app) => app.get(`/files/${rest}`, handler),
    "a parameter before a wildcard": (app) => app.get(`/files/:bucket/${rest}`, handler),
    "a wildcard before a literal": (app) => app.get(`/files/${rest}/x.json`, handler),
    "a wildcard behind a catch-all": (app) => app.all(/.*/, pass).get(`/files/${rest}`, handler),
    "a parameter with an extension": (app) => app.get("/files/:bucket/:name.json", handler),
    "an omitted last part": (app) => app.get(`/files/:bucket/x.json${optional("page")}`, handler),
    "an omitted first part": (app) => app.get(`${optional("language")}/files/:bucket/x.json`, handler),
    "a second alias": (app) => app.get(["/other", `/files/${rest}`], handler),
    "a regular expression": (app) => app.get(/^\/files\/(([^/]+))\/x\.json/i, handler),
    "a mounted handler": (app) => app.use("/files/:bucket", handler),
    "a router without a route": (app) => app.use("/files/:bucket", framework.Router().use(handler)),
    "a wildcard in a router": (app) => app.use("/files", framework.Router().get(`/${rest}`, handler)),
    "a mounted application": (app) => app.use("/files", inner("/:bucket/x.json")),
    "nested applications": (app) => app.use("/files", framework().use("/:bucket", inner("/x.json"))),
    "an application in a router": (app) => app.use(framework.Router().use("/files", inner("/:bucket/x.json"))),
  };
  for (const [name, declare] of Object.entries(buckets)) {
    test(`Express ${version} keeps a parameter's case with ${name}`, async (t) => {
      const app = framework().use(limiter("buckets"));
      declare(app);
      await check(t, app, BUCKETS);
    });
  }

  const mounts: Record<string, (app: Express, limited: Express) => unknown> = {
    "at several paths": (app, limited) => app.use(["/other", "/files"], limited),
    "a second time": (app, limited) => app.use("/files", limited).use("/other", limited),
    "in a router": (app, limited) => app.use(framework.Router().use("/files", limited)),
  };
  for (const [name, mount] of Object.entries(mounts)) {
    test(`Express ${version} finds the route if the limiter's application is mounted ${name}`, async (t) => {
      const app = framework();
      mount(app, framework().use(limiter("buckets")).get("/:bucket/x.json", handler));
      await check(t, app, BUCKETS);
    });
  }

  test(`Express ${version} finds the route if the limiter is below a router without a path`, async (t) => {
    const limited = framework.Router().use(limiter("buckets")).get("/:bucket/x.json", handler);
    await check(t, framework().use(framework.Router().use("/files", limited)), BUCKETS);
  });

  test(`Express ${version} keeps a parameter's case above the limiter's application`, async (t) => {
    const limited = framework().use(limiter("buckets")).get(`/${rest}`, handler);
    await check(t, framework().use(version === 4 ? "/files/:bucket([a-z%0-9]+)" : "/files/:bucket", limited), BUCKETS);
  });

  const logins: Record<string, (app: Express) => unknown> = {
    "a mounted handler": (app) => app.use("/admin/login", handler),
    "a handler behind a wildcard": (app) => app.all(`/${rest}`, pass).use("/admin/login", handler),
    "a handler before a wildcard": (app) => app.use("/admin/login", handler).get(`/${rest}`, handler),
    "an omitted part": (app) => app.get(`${optional("language")}/admin/login`, handler),
    "a regular expression": (app) => app.get(/^\/admin\/login/i, handler),
    "a mounted application": (app) => app.use("/admin", inner("/login")),
    "an application behind a wildcard": (app) => app.all(`/${rest}`, pass).use("/admin", inner("/login")),
    "a router inside a function": (app) => {
      const router = framework.Router().get("/login", handler);
      app.use("/admin", (request, response, next) => router(request, response, next));
    },
  };
  for (const [name, declare] of Object.entries(logins)) {
    test(`Express ${version} counts all spellings of a literal together with ${name}`, async (t) => {
      const app = framework().use(limiter("paths"));
      declare(app);
      await check(t, app, { "/admin/login": 200, "/admin/LOGIN": 429, "/Admin/Login/": 429 });
    });
  }

  const wildcards: Record<string, (app: Express) => unknown> = {
    "behind a wider wildcard": (app) => app.all(`/${rest}`, pass).get(`/myOrgs/${rest}`, handler),
    "before a wider wildcard": (app) => app.get(`/myOrgs/${rest}`, handler).get(`/${rest}`, handler),
    "before a route of parameters": (app) => app.get(`/myOrgs/${rest}`, handler).get("/:user/:repo", handler),
  };
  for (const [name, declare] of Object.entries(wildcards)) {
    test(`Express ${version} sends the route of a wildcard ${name}`, async (t) => {
      const app = framework().use(limiter("wildcards"));
      declare(app);
      await check(t, app, { "/myOrgs/a": 200, "/myOrgs/b": 429 });
    });
  }

  for (const literal of ["a", "@me"]) {
    test(`Express ${version} ranks /${literal}/* above a wider wildcard`, async (t) => {
      const app = framework().use(limiter("wildcards")).all(`/${rest}`, pass).get(`/${literal}/${rest}`, handler);
      await check(t, app, { [`/${literal}/x`]: 200, [`/${literal}/y`]: 429 });
    });
  }

  test(`Express ${version} takes no flags of a regular expression for a literal`, async (t) => {
    for (const everything of [/.*/i, /.*/is]) {
      const app = framework().use(limiter("wildcards")).all(everything, pass).get(`/myOrgs/${rest}`, handler);
      await check(t, app, { "/myOrgs/a": 200, "/myOrgs/b": 429 });
    }
  });

  test(`Express ${version} tells a parameter from a literal within a segment`, async (t) => {
    const app = framework().use(limiter("paths")).get("/reports/:name.json", handler);
    app.use("/team-:team", framework.Router().get("/keys", handler));
    await check(t, app, { "/reports/A.json": 200, "/reports/A.JSON": 429, "/reports/a.json": 200 });
    await check(t, app, { "/team-A/keys": 200, "/TEAM-A/KEYS": 429, "/team-a/keys": 200 });
  });

  test(`Express ${version} runs a mounted application's handlers for real requests only`, async (t) => {
    const calls: string[] = [];
    const record: RequestHandler = (request, _response, next) => {
      calls.push(request.url);
      next();
    };
    const fail: ErrorRequestHandler = (error, _request, _response, _next) => void calls.push(String(error));
    const app = framework().use(limiter("paths")).use("/admin", framework());
    await check(t, app.use("/admin", framework().use(record, fail).get("/login", handler)), { "/admin/login": 200 });
    assert.deepEqual(calls, ["/login"]);
  });
}

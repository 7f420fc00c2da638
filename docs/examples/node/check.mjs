// Checks six logins against `leasehold dev`. Usage: node check.mjs [URL]

/** Charges one request. `failOpen` decides when Leasehold does not answer. */
async function check(server, domain, attributes, { failOpen, timeoutMs = 5000 }) {
  const url = new URL("/v1/check", server);
  let response, body;
  try {
    response = await fetch(url, {
      method: "POST",
      headers: { "content-type": "application/json", "x-request-timeout-ms": String(timeoutMs) },
      body: JSON.stringify({ domain, attributes }),
      signal: AbortSignal.timeout(timeoutMs),
    });
    body = await response.text();
  } catch {
    return { allowed: failOpen, retryAfterSeconds: null };
  }
  // Never fail open on a rejected request: an end user may have provoked it.
  if (![200, 429, 503].includes(response.status)) throw new Error(body);
  const retryAfter = response.headers.get("retry-after");
  return { allowed: response.ok, retryAfterSeconds: retryAfter ? Number(retryAfter) : null };
}

const server = process.argv[2] ?? "http://127.0.0.1:7600";
const login = { path: "/api/v1/login", ip: "203.0.113.9" };
for (let attempt = 0; attempt < 6; attempt++) {
  const { allowed, retryAfterSeconds } = await check(server, "api", login, { failOpen: false });
  const retry = retryAfterSeconds ? `, retry in ${retryAfterSeconds} s` : "";
  console.log(allowed ? "allowed" : `denied${retry}`);
}

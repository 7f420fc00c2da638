// Finds out, without charging anything, whether an address that failed or was not ready can take calls again.

import { decode, NOT_READY_HEADER, RejectedError } from "./messages.js";
import type { Endpoint } from "./transport.js";

export function probeIfDue(endpoint: Endpoint, body: Buffer, timeoutMs: number): void {
  if (endpoint.isWorking || performance.now() < endpoint.probeAt || endpoint.probe) return;
  endpoint.postponeProbe();
  endpoint.probe = new AbortController();
  probe(endpoint, endpoint.notReadyFor ?? body, timeoutMs, endpoint.probe.signal)
    // The address keeps its place until the next probe.
    .catch(() => {})
    .finally(() => {
      endpoint.probe = undefined;
    });
}

async function probe(endpoint: Endpoint, body: Buffer, timeoutMs: number, signal: AbortSignal): Promise<void> {
  // Not /readyz: a disconnected sidecar passes that, and a drained node fails it although it decides.
  const { domain, attributes, limits } = JSON.parse(body.toString());
  const peek = Buffer.from(JSON.stringify({ domain, attributes, limits }));
  const response = await endpoint.post("/v1/peek", peek, timeoutMs, { signal, unref: true });
  try {
    decode("peek", response);
  } catch (error) {
    // A rejection is an answer too.
    if (!(error instanceof RejectedError)) throw error;
  }
  endpoint.failedAt = 0;
  endpoint.unansweredSince = undefined;
  endpoint.notReadyFor = NOT_READY_HEADER in response.headers ? body : undefined;
}

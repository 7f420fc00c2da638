// Settles a request before its end user has the response, and so before they can send another.

import type { EventEmitter } from "node:events";
import type { ServerResponse } from "node:http";
import type { Socket } from "node:net";
import type { Writable } from "node:stream";

/** The settlements that each output waits for. A request may pass several limiters. */
const waiting = new WeakMap<Writable, Promise<void>[]>();

/**
 * Calls `settle` once: when the status is known or, with a slot, when the response ends. After a disconnect there may
 * be no status. `settle` must not reject.
 */
export function settleBeforeResponse(
  socket: Socket,
  response: ServerResponse & { stream?: Writable },
  hasSlot: boolean,
  settle: (status?: number) => Promise<void>,
): void {
  // A pipelined response that still waits for the socket gets no event when that closes.
  const closing: EventEmitter = response.socket ? response : socket;
  let settling: Promise<void> | undefined;
  const start = (status?: number) => {
    response.off("finish", ended);
    closing.off("close", ended);
    settling ??= settle(status);
    return settling;
  };
  let bareStatus: number | undefined;
  const ended = () => start(response.headersSent ? response.statusCode : bareStatus);
  response.on("finish", ended);
  closing.on("close", ended);
  beforeBareStatus(response, (status, isLast) => {
    bareStatus = status;
    if (!hasSlot || isLast) void bufferUntil(socket, start(status));
  });

  const method = hasSlot ? "end" : "writeHead";
  const original = response[method];
  response[method] = (...args: unknown[]) => {
    // An HTTP/2 response has a stream of its own on a shared socket.
    const output = response.stream ?? response.socket;
    if (output?.cork && !settling) {
      const settled = start(hasSlot ? response.statusCode : Number(args[0]));
      if ("_lightMyRequest" in response) finishAfter(response, settled);
      else void bufferUntil(output, settled);
    }
    return Reflect.apply(original, response, args);
  };
}

/** Node has handed over the socket of an upgrade, and so neither closes it nor times it out. */
export function closeIfUpgrade(response: ServerResponse): void {
  const socket = upgradeSocket(response);
  if (!socket) return;
  response.shouldKeepAlive = false;
  response.once("finish", () => socket.destroy());
}

/** Aborts when the end user has gone, or the response has ended. */
export function abortOnClose(socket: Socket, response: ServerResponse): AbortSignal {
  // Node does not close the socket of an upgrade when the end user does.
  const upgrade = upgradeSocket(response);
  if (socket.destroyed || upgrade?.readableEnded) return AbortSignal.abort();
  const controller = new AbortController();
  const abort = () => controller.abort();
  upgrade?.once("end", abort);
  response.once("close", abort);
  if (!response.socket) {
    // A pipelined response that still waits for the socket gets no event when that closes.
    socket.once("close", abort);
    response.once("close", () => socket.off("close", abort));
  }
  return controller.signal;
}

function upgradeSocket({ req, socket }: ServerResponse): Socket | null {
  // A request from Fastify's `injectWS` has neither property.
  return req && (("upgrade" in req && req.upgrade) || !req.socket) ? socket : null;
}

/** A WebSocket library writes its 101 or its refusal to the socket, and leaves the response unused. */
function beforeBareStatus(response: ServerResponse, listener: (status: number, isLast: boolean) => void): void {
  const socket = upgradeSocket(response);
  if (!socket) return;
  const originals = { write: socket.write, end: socket.end };
  for (const method of ["write", "end"] as const) {
    socket[method] = (...args: unknown[]) => {
      Object.assign(socket, originals);
      const status = /^HTTP\/1\.1 (101|[2-5]\d\d)/.exec(String(args[0]))?.[1];
      if (status) listener(Number(status), method === "end");
      return Reflect.apply(originals[method], socket, args);
    };
  }
}

/** Fastify's `inject` ignores the socket. It returns the response at "finish", and fails if "close" comes first. */
function finishAfter(response: EventEmitter, settled: Promise<void>): void {
  const emit = response.emit.bind(response);
  response.emit = (event, ...args) => {
    if (event !== "finish" && event !== "close") return emit(event, ...args);
    void settled.then(() => emit(event, ...args));
    return true;
  };
}

/**
 * To the application this looks like a slow network. Deferring `end` itself would leave `writableEnded` false, and
 * Fastify would then run the handler of a request that a hook has refused.
 */
async function bufferUntil(output: Writable, settled: Promise<void>): Promise<void> {
  const earlier = waiting.get(output);
  if (earlier) return void earlier.push(settled);
  const settlements = [settled];
  waiting.set(output, settlements);
  const { uncork, destroy } = output;
  // Counted here, because the stream of Fastify's `injectWS` has no `writableCorked`.
  let uncorks = 1;
  const flush = () => {
    waiting.delete(output);
    Object.assign(output, { uncork, destroy });
    for (; uncorks > 0; uncorks--) output.uncork();
  };
  output.cork();
  // `end` uncorks fully, whoever has corked.
  output.uncork = () => void uncorks++;
  // A server that shuts down destroys the socket of a response that has ended.
  output.destroy = (...args) => {
    flush();
    return output.destroy(...args);
  };
  for (const settlement of settlements) await settlement;
  flush();
}

// Settles a request before its end user has the response, and so before they can send another.

import type { EventEmitter } from "node:events";
import type { IncomingMessage, ServerResponse } from "node:http";
import type { Writable } from "node:stream";

/** The settlements that each output waits for. A request may pass several limiters. */
const waiting = new WeakMap<Writable, Promise<void>[]>();

/**
 * Calls `settle` once: when the status is known or, with a slot, when the response ends. After a disconnect there may
 * be no status. `settle` must not reject.
 */
export function settleBeforeResponse(
  request: Pick<IncomingMessage, "socket">,
  response: ServerResponse & { stream?: Writable },
  hasSlot: boolean,
  settle: (status?: number) => Promise<void>,
): void {
  // A pipelined response that still waits for the socket gets no event when that closes.
  const closing: EventEmitter = response.socket ? response : request.socket;
  let settling: Promise<void> | undefined;
  const start = (status?: number) => {
    response.off("finish", ended);
    closing.off("close", ended);
    settling ??= settle(status);
    return settling;
  };
  let switched: 101 | undefined;
  const ended = () => start(response.headersSent ? response.statusCode : switched);
  response.on("finish", ended);
  closing.on("close", ended);
  beforeSwitch(response, (socket) => {
    switched = 101;
    if (!hasSlot) void bufferUntil(socket, start(switched));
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

function upgradeSocket({ req, socket }: ServerResponse): Writable | null {
  return req && "upgrade" in req && req.upgrade ? socket : null;
}

/** A WebSocket library writes its 101 to the socket, and leaves the response unused. */
function beforeSwitch(response: ServerResponse, listener: (socket: Writable) => void): void {
  const socket = upgradeSocket(response);
  if (!socket) return;
  const { write } = socket;
  socket.write = (...args: unknown[]) => {
    socket.write = write;
    if (String(args[0]).startsWith("HTTP/1.1 101")) listener(socket);
    return Reflect.apply(write, socket, args);
  };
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
  const flush = () => {
    waiting.delete(output);
    Object.assign(output, { uncork, destroy });
    for (let corks = output.writableCorked; corks > 0; corks--) output.uncork();
  };
  output.cork();
  // `end` uncorks fully, whoever has corked.
  output.uncork = () => {};
  // A server that shuts down destroys the socket of a response that has ended.
  output.destroy = (...args) => {
    flush();
    return output.destroy(...args);
  };
  for (const settlement of settlements) await settlement;
  flush();
}

// Reads the layers of Express's router, which are not a public interface. Nothing here runs an application's handlers.

import type { Application } from "express";

export interface Match {
  path: string;
  params: Record<string, unknown>;
}

export interface Layer extends Match {
  /** Older routers return a boolean, and store the match in the layer. */
  match(path: string): boolean | Match;
  name: string;
  route?: { path: unknown; methods: Record<string, boolean> };
  handle: ((request: object, response: object, next: () => void) => void) & { stack?: Layer[] };
  rawPath?: unknown;
  regexp?: RegExp;
}

const mountedApplications = new WeakMap<Layer, Application | undefined>();

export function match(layer: Layer, path: string): Match | undefined {
  const scratch: Layer = Object.create(layer);
  try {
    const result = scratch.match(path);
    return result === true ? scratch : result || undefined;
  } catch (error) {
    // Express answers a malformed escape itself.
    if (error instanceof URIError) return undefined;
    throw error;
  }
}

export function layersOf(app: Application): Layer[] | undefined {
  // In Express 4, reading `router` throws.
  return ("lazyrouter" in app ? app._router : app.router)?.stack;
}

/** The layers of the router or application that `layer` mounts, if it mounts one. */
export function innerLayers(layer: Layer): Layer[] | undefined {
  if (layer.handle.stack) return layer.handle.stack;
  if ("handle" in layer.handle && "set" in layer.handle) return layersOf(layer.handle as unknown as Application);
  if (layer.name !== "mounted_app") return undefined;
  if (!mountedApplications.has(layer)) mountedApplications.set(layer, findApplication(layer));
  const app = mountedApplications.get(layer);
  return app && layersOf(app);
}

/**
 * `app.use` keeps a mounted application in a closure. That application sets a request's prototype before any of its
 * handlers runs, and routes nothing without a URL. So this passes it a request whose URL disappears at that moment.
 */
function findApplication(layer: Layer): Application | undefined {
  let found: Application | undefined;
  const request = {
    app: { request: {}, response: {} },
    headers: {},
    get url(): string | undefined {
      found ??= Object.getPrototypeOf(this).app;
      return found ? undefined : "/";
    },
  };
  try {
    layer.handle(request, { setHeader() {} }, () => {});
  } catch {
    // Not an application that this understands, so its paths count in lower case.
  }
  return found;
}

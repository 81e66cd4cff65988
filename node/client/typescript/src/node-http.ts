// A subset of `fetch` on `node:http`. Node's own `fetch` cannot be told which connection to use.

import { NotSent } from "./errors.js";

/** Shorter than the time after which nodes and common proxies close an idle connection. */
const IDLE_MS_MAX = 4000;
const STATUSES_WITHOUT_BODY = [204, 205, 304];

// The parts of Node's API that this file uses. The package has no dependencies, not even for types.

interface HttpModule {
  Agent: new (options: object) => { destroy(): void };
  request(url: string, options: object, onResponse: (message: IncomingMessage) => void): ClientRequest;
}

interface ClientRequest {
  on(event: "socket", listener: (socket: Socket) => void): void;
  on(event: "error", listener: (error: Error) => void): void;
  end(body: unknown): void;
  destroy(): void;
}

interface Socket {
  connecting: boolean;
  once(event: string, listener: () => void): void;
}

interface IncomingMessage extends AsyncIterable<Uint8Array> {
  statusCode: number;
  headers: Record<string, string>;
  resume(): void;
}

/** Connections that are not shared with the global `fetch`. */
export interface Pool {
  fetch(url: string, init: RequestInit): Promise<Response>;
  close(): void;
}

/** Undefined in runtimes without `node:http`. */
export function nodePool(endpoint: string, connectionsMax: number): Pool | undefined {
  const http = builtinModule(endpoint.startsWith("https:") ? "https" : "http");
  if (!http) return undefined;

  const agent = new http.Agent({ keepAlive: true, maxSockets: connectionsMax, timeout: IDLE_MS_MAX });
  return {
    fetch: async (url, init) => responseOf(await send(http, agent, url, init)),
    close: () => agent.destroy(),
  };
}

/** The module is not imported, so that bundlers and browsers do not see it. */
function builtinModule(name: string): HttpModule | undefined {
  const { process } = globalThis as { process?: { getBuiltinModule?(name: string): HttpModule | undefined } };
  try {
    return process?.getBuiltinModule?.(name);
  } catch {
    // Edge runtimes replace Node's functions with ones that throw.
    return undefined;
  }
}

function send(http: HttpModule, agent: object, url: string, init: RequestInit): Promise<IncomingMessage> {
  const headers: Record<string, string> = {};
  new Headers(init.headers).forEach((text, name) => {
    headers[name] = text;
  });

  return new Promise((resolve, reject) => {
    const request = http.request(url, { agent, method: init.method, headers }, resolve);

    // With the `signal` option, Node 20 throws an uncaught error if it aborts a response that has already arrived.
    init.signal?.addEventListener("abort", () => request.destroy());

    // A request leaves the process only after the handshakes of TCP and TLS.
    let maybeSent = false;
    request.on("socket", (socket) => {
      maybeSent = !socket.connecting;
      if (maybeSent) return;
      socket.once(url.startsWith("https:") ? "secureConnect" : "connect", () => {
        maybeSent = true;
      });
    });

    request.on("error", (cause) => reject(maybeSent ? cause : new NotSent(cause.message, { cause })));
    request.end(init.body);
  });
}

function responseOf(message: IncomingMessage): Response {
  const head = { status: message.statusCode, headers: message.headers };
  if (STATUSES_WITHOUT_BODY.includes(message.statusCode)) {
    // The connection becomes free only once the message has been read.
    message.resume();
    return new Response(null, head);
  }

  const chunks = message[Symbol.asyncIterator]();
  const body = new ReadableStream({
    async pull(stream) {
      const { done, value } = await chunks.next();
      if (done) stream.close();
      else stream.enqueue(value);
    },
  });
  return new Response(body, head);
}

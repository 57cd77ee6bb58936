/**
 * The SDK's requests over the runtime's `fetch`, which can take a site's CA.
 *
 * Invariants: requests go to the endpoint alone, since no redirect is followed; every wait for the
 * server has a deadline.
 */

interface SignedRequest {
  readonly method: string;
  readonly path: string;
  readonly query: Readonly<Record<string, string>>;
  readonly headers: Readonly<Record<string, string>>;
  readonly body?: string | Uint8Array<ArrayBuffer>;
}

/** An upload gets more time, as over a line of this speed. */
const SLOWEST_BYTES_PER_MS = 100;

export class Transport {
  readonly #client: Deno.HttpClient;

  constructor(
    private readonly endpoint: string,
    caCerts: string[],
    private readonly deadlineMs: number,
  ) {
    this.#client = Deno.createHttpClient({ caCerts, http2: false });
  }

  async handle({ method, path, query, headers, body }: SignedRequest) {
    const ending = new AbortController();
    const inTime = <T>(wait: Promise<T>, ms: number): Promise<T> => {
      const end = () => ending.abort(new Error(`no reply for ${Math.round(ms / 1000)} s`));
      const timer = setTimeout(end, ms);
      return wait.finally(() => clearTimeout(timer));
    };
    const search = Object.entries(query).map((pair) => pair.map(encodeURIComponent).join("="));
    const sent = fetch(
      `${this.endpoint}${path}${search.length > 0 ? "?" : ""}${search.join("&")}`,
      {
        method,
        headers: { ...headers, "accept-encoding": "identity" },
        body: body ?? null,
        redirect: "manual",
        client: this.#client,
        signal: ending.signal,
      },
    );
    const reply = await inTime(sent, this.deadlineMs + (body?.length ?? 0) / SLOWEST_BYTES_PER_MS);
    const reader = reply.body?.getReader();
    const stream = new ReadableStream<Uint8Array>({
      pull: async (to) => {
        const chunk = reader && (await inTime(reader.read(), this.deadlineMs)).value;
        if (chunk === undefined) to.close();
        else to.enqueue(chunk);
      },
      cancel: () => reader?.cancel(),
    }, { highWaterMark: 0 });
    return {
      response: {
        statusCode: reply.status,
        headers: Object.fromEntries(reply.headers),
        body: stream,
      },
    };
  }

  destroy(): void {
    this.#client.close();
  }
}

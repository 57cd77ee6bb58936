/** Where Prometheus scrapes a daemon: http://ADDR:PORT/metrics. */

import { Registry } from "prom-client";
import { EIO, errnoNumber, strerror } from "../../format/errno.ts";
import { FsError } from "../io/errors.ts";
import { parseAddress } from "./listen_address.ts";

/** A scrape that gets no text ends then. */
const ANSWER_MS = 5000;

/** Listens; throws FsError where it cannot. Returns what stops it. */
export function listenForScrapes(
  address: string,
  scrape: () => Promise<string>,
): () => Promise<void> {
  const { hostname, port } = parseAddress(address);
  let server: Deno.HttpServer;
  try {
    server = Deno.serve({ hostname, port, onListen: () => {} }, async (request) => {
      if (new URL(request.url).pathname !== "/metrics") {
        return new Response("see /metrics\n", { status: 404 });
      }
      const gone = AbortSignal.timeout(ANSWER_MS);
      const late = new Promise<null>((resolve) => gone.onabort = () => resolve(null));
      const text = await Promise.race([scrape(), late]);
      return text === null
        ? new Response("the filesystem does not answer\n", { status: 503 })
        : new Response(text, { headers: { "content-type": Registry.PROMETHEUS_CONTENT_TYPE } });
    });
  } catch (e) {
    const code = errnoNumber((e as { code?: string }).code ?? "") ?? EIO;
    throw new FsError(code, `metrics=${address}: cannot listen: ${strerror(code)}`);
  }
  return () => server.shutdown();
}

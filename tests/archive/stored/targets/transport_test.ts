/** The HTTP transport of the S3 target, on connections that break. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { Liveness } from "../../../../archive/base/liveness.ts";
import { Transport } from "../../../../archive/stored/targets/s3/transport.ts";

/** With such a certificate, even small requests go through node:https. */
function selfSigned(): { cert: string; key: string } {
  const pem = execFileSync("sh", [
    "-ec",
    `openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=s3 -keyout - \\
      -addext subjectAltName=IP:127.0.0.1 2>/dev/null`,
  ], { encoding: "utf8" });
  const [key, cert] = pem.split(/(?=-----BEGIN CERTIFICATE)/);
  return { cert, key };
}

Deno.test("a request on a reused connection that breaks fails, and is not sent again", async () => {
  const tls = selfSigned();
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {}, ...tls },
    async (request) => (await request.bytes(), new Response(null, { status: 204 })),
  );
  let isCutting = false, cuts = 0;
  using balancer = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const forward = async (client: Deno.Conn) => {
    const backend = await Deno.connect({ hostname: "127.0.0.1", port: server.addr.port });
    const cutter = new TransformStream({
      transform: (bytes, to) =>
        isCutting ? to.error(new Error(`cut ${++cuts}`)) : to.enqueue(bytes),
    });
    await Promise.allSettled([
      client.readable.pipeThrough(cutter).pipeTo(backend.writable),
      backend.readable.pipeTo(client.writable),
    ]);
  };
  const forwarding: Promise<void>[] = [];
  void (async () => {
    for await (const client of balancer) forwarding.push(forward(client));
  })();
  const endpoint = `https://127.0.0.1:${balancer.addr.port}`;
  using liveness = new Liveness({ probe: () => Promise.resolve(), isInKernel: false });
  const transport = new Transport(endpoint, [tls.cert], 60_000, liveness);
  const body = new Uint8Array(100_000), headers = { "content-length": `${body.length}` };
  const put = () => transport.handle({ method: "PUT", path: "/a", query: {}, headers, body });
  try {
    await put();
    // The agent takes the connection back only after the reply has ended.
    await new Promise((resolve) => setTimeout(resolve));
    isCutting = true;
    await assert.rejects(put());
    assert.equal(cuts, 1);
  } finally {
    transport.destroy();
    await Promise.all(forwarding);
  }
});

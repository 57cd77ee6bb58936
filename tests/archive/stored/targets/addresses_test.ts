/** A bucket whose name has several addresses, in namespaces of the test's own. */

import assert from "node:assert/strict";
import { testUnless } from "../../../helpers/needs.ts";
import { run } from "../../../helpers/volume.ts";

const url = (path: string) => import.meta.resolve(`../../../../${path}`);

/** The first address is a neighbour that does not exist, so packets to it vanish. */
const SETUP = `ip link set lo up; ip link add name near type veth peer name far; ip link set far up
  ip addr add 10.9.0.1/24 dev near; ip link set near up
  ip neigh add 10.9.0.2 lladdr 02:00:00:00:00:02 dev near
  ip addr add 10.9.0.3/32 dev lo
  printf '10.9.0.2 store.test\\n10.9.0.3 store.test\\n' >hosts; mount --bind hosts /etc/hosts
  printf 'precedence ::ffff:10.9.0.2/128 100\\nprecedence ::/0 1\\n' >gai.conf
  mount --bind gai.conf /etc/gai.conf
  getent ahosts store.test | head -1 | grep -q 10.9.0.2`;

const PROGRAM = `
  import { Liveness } from "${url("archive/base/liveness.ts")}";
  import { Transport } from "${url("archive/stored/targets/s3/transport.ts")}";
  const server = Deno.serve({ hostname: "10.9.0.3", port: 9000, onListen() {} }, () => new Response("here"));
  const liveness = new Liveness({ probe: () => Promise.resolve(), isInKernel: false });
  const transport = new Transport("http://store.test:9000", [], 60_000, liveness);
  const get = async () => {
    const { response } = await transport.handle({ method: "GET", path: "/a", query: {}, headers: {} });
    return await new Response(response.body).text();
  };
  console.log(await get());
  Deno.exit();`;

const why =
  (await run("unshare", ["-mn", "sh", "-c", "ip link set lo up && test -e /etc/gai.conf"]))
      .code === 0
    ? null
    : "needs namespaces, ip and /etc/gai.conf";

testUnless(why, "a request goes on to the next address if the first is dead", async () => {
  const cwd = Deno.makeTempDirSync();
  try {
    const script = `${SETUP}; unset HTTP_PROXY http_proxy ALL_PROXY all_proxy
      exec "$0" eval --no-config "$1"`;
    const args = ["-mn", "sh", "-ec", script, Deno.execPath(), PROGRAM];
    const { out, err } = await run("unshare", args, { cwd });
    assert.equal(out, "here\n", err);
  } finally {
    Deno.removeSync(cwd, { recursive: true });
  }
});

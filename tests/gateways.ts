/**
 * The configurations of docs/filesystem/gateways.md, with Debian's NFS-Ganesha and Samba and their clients in user
 * space. Needs root. All runs in namespaces of its own, so no port opens and no process stays.
 * But Debian starts both servers when this has to install them: disable them afterwards.
 *
 *     deno run -A tests/gateways.ts
 */

import assert from "node:assert/strict";
import { HostAgent } from "./helpers/host_agents.ts";
import { leaveClean, withHosts } from "./helpers/hosts.ts";
import { run } from "./helpers/volume.ts";
import { ensurePackages, MOUNT_PACKAGES } from "./setup.ts";

const page = Deno.readTextFileSync(new URL("../docs/filesystem/gateways.md", import.meta.url));

/** The servers keep their state in memory, and Samba knows the user nobody. */
const SERVERS = String.raw`
  for dir in /run /var/lib/samba /var/cache/samba /var/log/samba /var/lib/nfs; do
    mount -t tmpfs state $dir
  done
  mkdir -p /run/ganesha /run/samba /var/lib/samba/private /var/lib/nfs/ganesha
  printf 'secret\nsecret\n' | smbpasswd -c smb.conf -s -a nobody >/dev/null
  smbd -F -s smb.conf >smbd.log 2>&1 </dev/null & servers=$!
  ganesha.nfsd -F -f ganesha.conf -L $PWD/ganesha.log & servers="$servers $!"
  trap 'kill $servers; wait' EXIT

  nfs() { nfs-$1 "nfs://127.0.0.1/project/$2?version=4&uid=65534&gid=65534"; }
  smb() { smbclient -s smb.conf -U nobody%secret //127.0.0.1/project -c "$1"; }
  nfs_get() { nfs cat $1 >got; }
  smb_get() { smb "get $1 got"; }
  nfs_put() { nfs-cp $1 "nfs://127.0.0.1/project/$2?version=4&uid=65534&gid=65534"; }
  smb_put() { smb "put $1 $2"; }
  nfs_list() { nfs ls ""; }
  smb_list() { smb ls; }
  is_offline() { [ $(scoutfs stat -s online_blocks $1) = 0 ]; }
`;

/** For each protocol. The gateway is on host 0; host 1 is another node. */
const CHECKS = String.raw`
  for by in nfs smb; do
    here=0/mnt/project/$by there=1/mnt/project/$by
    # libnfs 4.0 cannot write more at once by NFSv4, to any filesystem.
    head -c 3000 /dev/urandom >original
    until $by'_put' original $by >client.log 2>&1; do kill -0 $servers; rm -f $there; sleep 1; done
    cmp original $there; head -c 19997000 /dev/urandom | tee -a $there >>original
    archive release --wait $there >/dev/null; is_offline $here
    $by'_list' | grep -q " 20000000 "; is_offline $here
    $by'_get' $by; cmp original got
    echo "$by: written, released by another node, listed without staging, read right"

    archive release $there >/dev/null; mv target away
    $by'_get' $by & reader=$!
    until [ "$(scoutfs data-waiting -I 0 -B 0 -p 0/mnt)" ]; do sleep .1; done
    $by'_list' | grep -q " 20000000 "
    sleep 5; mv away target; wait $reader; cmp original got
    echo "$by: a reader waits for a target that is away, and other clients do not"

    head -c 5000 /dev/urandom | tee -a $there >>original
    $by'_get' $by; cmp original got
    echo "$by: what another node appends is read at once"

    archive release --wait $there >/dev/null; truncate -s 0 target/packs/*/*.tar
    if $by'_get' $by; then exit 1; fi
    echo "$by: a file without a good copy gives an error"
  done
`;

async function check(): Promise<void> {
  const ran = await withHosts({ count: 2 }, async (hosts) => {
    const [first, second] = hosts, dir = Deno.realPathSync(`${first.dir}/..`);
    const write = (name: string, language: string, more: string) => {
      const [, text] = new RegExp(`\`\`\`${language}\n([^]*?)\`\`\``).exec(page)!;
      Deno.writeTextFileSync(`${dir}/${name}`, more + text.replaceAll("/mnt/vol", first.mnt));
    };
    // A server that has just started takes no opens for 90 s.
    write("ganesha.conf", "conf", "NFSv4 { Graceless = true; }\n");
    write("smb.conf", "ini", "");
    Deno.chmodSync(dir, 0o755);
    await Promise.all(hosts.map((host) => host.mount()));
    await first.sh("install -d -o nobody project");
    const agents = hosts.map((host) => new HostAgent(host, ""));
    await agents[0].must("init");
    for (const agent of agents) agent.start();
    const words = `scoutfs() { '${Deno.execPath()}' run -A '${first.program}' "$@"; }
      archive() { scoutfs archive "$@" -c ${second.dir}/archive.toml; }
      trap 'echo "failed: $BASH_COMMAND"; tail -n 6 *.log /var/log/samba/log.*' ERR TERM`;
    const script = ["300", "bash", "-eEc", words + SERVERS + CHECKS];
    const { code, out, err } = await run("timeout", script, { cwd: dir });
    console.log(out.trimEnd());
    assert.equal(code, 0, err);
    for (const agent of agents) await agent.end();
    await leaveClean(hosts);
  });
  assert.ok(ran, "no loop devices to be had");
}

if (Deno.args[0] === "inside") await check();
else {
  ensurePackages([...MOUNT_PACKAGES, "ganesha", "libnfs", "samba", "sambavfs", "smbclient"]);
  const own = ["--net", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-ec"];
  const script = 'ip link set lo up; "$0" run -A "$1" inside; exit';
  const args = [...own, script, Deno.execPath(), import.meta.filename!];
  Deno.exitCode = (await new Deno.Command("unshare", { args }).spawn().status).code;
}

/** The fence commands that ship, against mocks. Their search path holds none of the real tools. */

import assert from "node:assert/strict";
import { savedForms } from "../helpers/editors.ts";
import { run } from "../helpers/volume.ts";

const ROOT = new URL("../../", import.meta.url).pathname;
const RID = "00c0ffee00c0ffee";
const TOOLS = {
  ipmi: "ipmitool",
  "ipmi.check": "ipmitool",
  pdu: "fence_apc",
  aws: "aws",
  ssh: "ssh",
};
const FILES = {
  "bmc": "127.0.0.1 right.invalid\n127.0.0.10 wrong.invalid\n",
  "bmc.password": "se cret\n",
  "plugs": "# outlets\n127.0.0.1\t4\n",
  "pdu.conf": "ip=pdu.invalid\npassword=se cret\n",
};

/** Runs a command whose tool is the script `mock`; gives its status, and the tool's command lines. */
async function fence(
  name: keyof typeof TOOLS,
  mock: string,
  { seconds = 0, form = 0, files = {}, args = [] as string[] } = {},
): Promise<{ code: number; calls: string }> {
  const dir = await Deno.makeTempDir();
  try {
    const link =
      "for t in awk cat date dirname readlink sed sleep tr; do ln -s $(command -v $t) .; done";
    await run("sh", ["-c", `${link}; : >calls`], { cwd: dir });
    await Deno.writeTextFile(`${dir}/${TOOLS[name]}`, `#!/bin/sh\necho "$*" >>calls\n${mock}\n`, {
      mode: 0o755,
    });
    for (const [file, text] of Object.entries({ ...FILES, ...files })) {
      await Deno.writeFile(`${dir}/${file}`, savedForms(text)[form][1]);
    }
    const env = {
      PATH: dir,
      SCOUTFS_FENCE_DIR: dir,
      SCOUTFS_FENCE_SECONDS: `${seconds}`,
      SCOUTFS_FENCED_REQ_IP: "127.0.0.1",
      SCOUTFS_FENCED_REQ_RID: RID,
    };
    const command = [
      "-c",
      'echo $$ >pid; exec "$@"',
      "-",
      `${ROOT}packaging/fence/${name}`,
      ...args,
    ];
    const { code } = await run("/bin/sh", command, { cwd: dir, env });
    const calls = await Deno.readTextFile(`${dir}/calls`);
    assert.doesNotMatch(calls, /cret/);
    return { code, calls };
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

/** Says one thing the first time, and another from then on. */
const inTurn = (first: string, then: string) =>
  `if [ -e asked ]; then echo ${then}; else : >asked; echo ${first}; fi`;

Deno.test("ipmi: fenced when the right controller reports the power off", async () => {
  const bmc = (status: string) =>
    `[ "$IPMI_PASSWORD" = "se cret" ] || exit 1; case $* in *status) ${status};; esac`;
  const on = "Chassis Power is on", off = "Chassis Power is off";
  for (const form of savedForms("").keys()) {
    const { code, calls } = await fence("ipmi", bmc(`echo ${off}`), { form });
    assert.equal(code, 0);
    assert.match(calls, /-H right.invalid -U fence -E chassis power off\n/);
  }
  const indented = { "bmc.password": "se cret\n \t\n" };
  assert.equal((await fence("ipmi", bmc(`echo ${off}`), { files: indented })).code, 0);
  assert.equal((await fence("ipmi", bmc(inTurn(on, off)), { seconds: 200 })).code, 0);
  for (const status of [`echo ${on}`, "exit 1", ":"]) {
    assert.equal((await fence("ipmi", bmc(status))).code, 1);
  }
  for (const bmc of ["", "127.0.0.1\n", "127.0.0.1 a.invalid\n127.0.0.1 b.invalid\n"]) {
    assert.deepEqual(await fence("ipmi", "", { files: { bmc } }), { code: 1, calls: "" });
  }
});

Deno.test("ipmi: options are passed on, and a lost order is repeated", async () => {
  const bmc = `case $* in *off) [ -e lost ] || { : >lost; exit 1; }; echo off >power;;
    *) echo Chassis Power is $(cat power);; esac`;
  for (const user of [[], ["admin"]]) {
    const options = { args: [...user, "-C", "3"], files: { power: "on\n" }, seconds: 200 };
    const { code, calls } = await fence("ipmi", bmc, options);
    assert.equal(code, 0);
    assert.ok(calls.includes(`-U ${user[0] ?? "fence"} -E -C 3 chassis power off`), calls);
  }
});

Deno.test("ipmi: an accepted order is repeated if the power is never seen off", async () => {
  const bmc = `case $* in *off) { ${
    inTurn("on", "off")
  }; } >power;; *) echo Chassis Power is $(cat power);; esac`;
  const { code, calls } = await fence("ipmi", bmc, { seconds: 100 });
  assert.deepEqual([code, calls.match(/power off/g)!.length], [0, 2]);
});

Deno.test("ipmi: a lost order is not repeated once the request is withdrawn", async () => {
  const bmc = `case $* in *off) kill $(cat pid); exit 1;; *) echo Chassis Power is on;; esac`;
  const { code, calls } = await fence("ipmi", bmc, { args: ["--restart"], seconds: 4 });
  assert.deepEqual([code, calls.match(/power off/g)!.length], [1, 1]);
});

Deno.test("ipmi: a withdrawal ends a connecting ipmitool, and undoes an order that was sent", async () => {
  for (const power of ["on", "off"]) {
    const bmc = `case $* in
      *off) echo ${power} >power; kill $(cat pid); i=0
        while [ $((i += 1)) -lt 200 ]; do sleep .1; done; echo connected >>calls;;
      *" on") echo on >power;; *) echo Chassis Power is $(cat power);; esac`;
    const { calls } = await fence("ipmi", bmc, { args: ["--restart"] });
    assert.doesNotMatch(calls, /connected/);
    assert.equal(calls.includes("power on"), power === "off");
  }
});

Deno.test("ipmi: the command has ended before the host is on again", async () => {
  const bmc =
    `case $* in *" on") while kill -0 $(cat pid); do sleep .1; done;; *) echo Chassis Power is off;; esac`;
  assert.equal((await fence("ipmi", bmc, { args: ["--restart"] })).code, 0);
});

Deno.test("ipmi.check only asks, and wants a running host's power on", async () => {
  for (
    const [mock, expected] of [
      ["echo Chassis Power is on", 0],
      ["echo Chassis Power is off", 1],
      ["exit 1", 1],
    ] as const
  ) {
    const { code, calls } = await fence("ipmi.check", mock, { args: ["--restart"] });
    assert.equal(code, expected);
    assert.match(calls, /^.* chassis power status\n$/);
  }
});

Deno.test("pdu: the agent gets its options on standard input, and has the last word", async () => {
  const agent = `[ "$(cat)" = "${FILES["pdu.conf"]}plug=4\naction=off" ]`;
  for (const form of savedForms("").keys()) {
    assert.equal((await fence("pdu", agent, { form })).code, 0);
  }
  assert.equal((await fence("pdu", "exit 1")).code, 1);
  assert.deepEqual(await fence("pdu", "", { files: { plugs: "" } }), { code: 1, calls: "" });
});

Deno.test("pdu: a host's second outlet is not left on", async () => {
  const withOutlets = (outlets: string) =>
    fence("pdu", "sed -n /^plug=/p >calls", { files: { plugs: `127.0.0.1 ${outlets}\n` } });
  for (const outlets of ["4 5", "4, 5", "4 ,5", "A4 B4", "A4, B4"]) {
    assert.deepEqual(await withOutlets(outlets), { code: 1, calls: "" });
  }
  for (const outlets of ["4,5", "4,5 host1", "4,5 # 2"]) {
    assert.deepEqual(await withOutlets(outlets), { code: 0, calls: "plug=4,5\n" });
  }
});

Deno.test("aws: fenced when the only instance with the address has stopped", async () => {
  const ec2 = (ids: string, state: string) =>
    `case $* in *InstanceId*) echo '${ids}';; *State*) ${state};; esac`;
  const slow = await fence("aws", ec2("i-1", inTurn("stopping", "stopped")), { seconds: 200 });
  assert.equal(slow.code, 0);
  assert.match(slow.calls, /stop-instances --force --instance-ids i-1 /);
  for (const state of ["echo stopping", "exit 255"]) {
    assert.equal((await fence("aws", ec2("i-1", state))).code, 1);
  }
  for (const ids of ["", "None", "i-1\ti-2", "i-1\ni-2"]) {
    const { code, calls } = await fence("aws", ec2(ids, "echo stopped"));
    assert.deepEqual([code, calls.includes("stop-instances")], [1, false]);
  }
});

Deno.test("--restart switches on what is known to be off, even after SIGTERM", async () => {
  /** Each tool notes the state of the power in its calls. `failing`: a state that it cannot reach. */
  const mocks = (failing: string) => {
    const set = (state: string) =>
      `[ ${state} != ${failing} ] || exit 1; echo ${state} >power; echo "now ${state}" >>calls`;
    const off = `${set("off")}; kill $(cat pid)`, on = set("on");
    return {
      ipmi: `case $* in *off) ${off};; *on) ${on};; *) echo Chassis Power is $(cat power);; esac`,
      pdu: `case $(cat) in *=off) ${off};; *=on) ${on};; esac`,
      aws: `case $* in *InstanceId*) echo i-1;; *stop-*) ${off};; *start-*) ${on};;
        *) sed 's/off/stopped/' power;; esac`,
    };
  };
  const outcomes = { none: [0, "off", "on"], on: [0, "off"], off: [1] };
  for (const [failing, expected] of Object.entries(outcomes)) {
    for (const name of ["ipmi", "pdu", "aws"] as const) {
      const options = { args: ["--restart"], files: { power: "on\n" } };
      const { code, calls } = await fence(name, mocks(failing)[name], options);
      assert.deepEqual([code, ...calls.match(/(?<=^now ).*/gm) ?? []], expected, name);
      assert.doesNotMatch(calls, /restart/);
    }
  }
});

Deno.test("ssh: the host's own proof decides, as the manual shows", async () => {
  for (const status of [0, 1, 255]) {
    const { code, calls } = await fence("ssh", `exit ${status}`);
    assert.equal(code, status);
    assert.ok(calls.endsWith(` root@127.0.0.1 scoutfs fenced --kill ${RID}\n`));
  }
  const read = (path: string) => Deno.readTextFileSync(ROOT + path);
  assert.ok(read("docs/filesystem/fencing.md").includes(read("packaging/fence/ssh")));
});

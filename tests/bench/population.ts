/**
 * What a file costs when its directory has ten times as many, in processor time of the mount. Each
 * row begins with a new mount, so with empty caches.
 *
 * `deno task bench population [FILES [CACHE_SIZE]]`: FILES / 10 and FILES (500,000) files.
 */

import assert from "node:assert/strict";
import { type TestHost, withHosts } from "../helpers/hosts.ts";
import { must, tmpfs } from "./beds.ts";
import { memory, processorTime } from "./usage.ts";

/** Scripts; $1 is the number of files. */
const ROWS: Record<string, string> = {
  "create": "mkdir d; cd d; seq -f frame-%.0f.dpx $1 | shuf | xargs touch",
  "ls -l": "ls -l d",
  "stat in the order of names": "cd d; ls | xargs stat -c %s",
  "rm -r": "rm -r d",
};

interface Cost {
  readonly microseconds: number;
  readonly residentMib: number;
}

async function cost(host: TestHost, options: string, script: string, files: number): Promise<Cost> {
  await host.mount(options);
  const [pid] = host.servers(), before = processorTime(pid);
  must("bash", ["-ec", `(${script}) >/dev/null; sync -f .`, "bash", `${files}`], host.mnt);
  const microseconds = (processorTime(pid) - before) / files, residentMib = memory(pid, "VmHWM");
  await host.umount();
  await host.ended();
  return { microseconds, residentMib };
}

async function costs(files: number, options: string): Promise<Cost[]> {
  const store = tmpfs(), all: Cost[] = [];
  try {
    const ran = await withHosts({ count: 1, bytes: 2 ** 33, store: store.path }, async ([host]) => {
      for (const script of Object.values(ROWS)) all.push(await cost(host, options, script, files));
    });
    assert.ok(ran, "no loop devices to be had");
    return all;
  } finally {
    await store.close();
  }
}

export async function benchPopulation([count = "500000", size]: readonly string[]): Promise<void> {
  const files = Number(count), tenth = Math.floor(files / 10);
  assert.ok(Number.isInteger(files) && tenth > 0, `${count} is no number of files from 10 on`);
  const options = `quorum_slot_nr=0${size === undefined ? "" : `,cache_size=${size}`}`;
  const few = await costs(tenth, options), many = await costs(files, options);
  console.log(`| µs for each file | of ${tenth} | of ${files} | ratio | most resident MiB |`);
  console.log("| --- | --- | --- | --- | --- |");
  Object.keys(ROWS).forEach((name, i) => {
    const a = few[i].microseconds, { microseconds: b, residentMib } = many[i];
    const cells = [a.toFixed(0), b.toFixed(0), (b / a).toFixed(2), residentMib.toFixed(0)];
    console.log(`| ${name} | ${cells.join(" | ")} |`);
  });
}

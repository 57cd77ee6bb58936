/** What the trials with several guests have in common. */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { Guest } from "./guests.ts";

const WAIT_MS = 10 * 60_000;

export const say = (text: string): void =>
  console.log(`${(performance.now() / 1000).toFixed(0).padStart(5)} s  ${text}`);

export async function until(what: string, holds: () => boolean | Promise<boolean>): Promise<void> {
  for (const end = performance.now() + WAIT_MS; !await holds(); await sleep(1000)) {
    assert.ok(performance.now() < end, `waited in vain for ${what}`);
  }
}

export async function leaderOf(guests: readonly Guest[]): Promise<Guest> {
  const roles = await Promise.all(
    guests.map((guest) => guest.sh("cat /run/scoutfs/fs/scoutfs/*/quorum/is_leader")),
  );
  assert.equal(roles.filter((role) => role === "1").length, 1, "leaders");
  return guests[roles.indexOf("1")];
}

export async function showLogs(guests: readonly Guest[]): Promise<void> {
  for (const guest of guests) {
    const lines = Deno.readTextFileSync(guest.console).split("\n");
    console.log(`--- guest ${guest.nr}\n${lines.slice(-20).join("\n")}`);
    const log = guest.sh("tail -n 40 /run/scoutfs/mount.log /tmp/*.log; true").catch(String);
    console.log(await Promise.race([log, sleep(20_000, "it does not answer")]));
  }
}

/** records.py on each guest. What it has acknowledged is on the console, which outlasts the guest. */
export class Writers {
  constructor(private readonly name: string) {}

  #dirOf(guest: Guest): string {
    return `/mnt/${this.name}.${guest.nr}`;
  }

  async start(guests: readonly Guest[]): Promise<void> {
    for (const guest of guests) {
      await guest.sh(`python3 /tests/records.py write ${this.#dirOf(guest)} >/dev/console 2>&1 &
        echo $! >/tmp/writer`);
    }
    await this.progress(guests);
  }

  acknowledged(guest: Guest): number {
    const counts = Deno.readTextFileSync(guest.console)
      .matchAll(RegExp(`${this.name}\\.\\d (\\d+)\\s`, "g"));
    return Number([...counts].at(-1)?.[1] ?? 0);
  }

  progress(guests: readonly Guest[]): Promise<void> {
    const goals = guests.map((guest) => this.acknowledged(guest) + 10);
    return until("writes", () => guests.every((guest, i) => this.acknowledged(guest) >= goals[i]));
  }

  async check(reader: Guest, writer: Guest, count: number): Promise<void> {
    await reader.sh(`python3 /tests/records.py check ${this.#dirOf(writer)} ${count}`);
  }
}

/**
 * Random rounds of poweroff, reboot, power cut and killed mounts, of any hosts, under load. Nobody
 * does more than switch hosts on.
 */

import assert from "node:assert/strict";
import { pause } from "../../fs/sys/pause.ts";
import { SeededRandom } from "../helpers/sim_reactor.ts";
import { Load } from "./load.ts";
import { type Host, type Site, until, withSite } from "./site.ts";

const EVENTS = ["poweroff", "reboot", "cut", "kill"] as const;
type Event = typeof EVENTS[number];

export function rounds(count: number, seed: number): Promise<void> {
  return withSite({ hosts: ["unit", "fstab", "nofail"], archive: true }, async (site) => {
    const random = new SeededRandom(seed), load = await Load.start(site);
    for (let round = 1; round <= count; round++) {
      await load.goesOn();
      const event = EVENTS[random.below(EVENTS.length)];
      // All hosts in a third of the rounds, and else one or two.
      const chosen = random.below(3) === 0 ? 7 : 1 + random.below(6);
      const hosts = site.hosts.filter((_, i) => chosen >> i & 1);
      const title = `round ${round}: ${event} of ${hosts.map((host) => host.name).join(", ")}`;
      const before = site.fenced().length;
      const remark = await strike(site, event, hosts, random).catch((e) => {
        throw new Error(title, { cause: e });
      });
      // Only a host without power may be fenced.
      const fenced = site.fenced().slice(before);
      const isFair = (line: string) => event === "cut" && line.endsWith(" off");
      assert.deepEqual(fenced.filter((line) => !isFair(line)), [], `${title}: fenced`);
      console.log(`${title}${remark}${fenced.length > 0 ? "; fenced while off" : ""}`);
      await load.check(event === "cut" || event === "kill" ? hosts : []);
    }
    await load.finish();
    console.log(
      `ok: ${load.kept.length} files kept; crashes lost ${load.excused} that were not synced`,
    );
  });
}

/** Returns when all hosts have mounted again, with a remark on the time that it took. */
async function strike(site: Site, event: Event, hosts: Host[], random: SeededRandom) {
  const all = (act: (host: Host) => Promise<unknown>) => Promise.all(hosts.map(act));
  const slowSeconds = random.below(13);
  if (event === "poweroff" || event === "reboot") {
    await hosts[random.below(hosts.length)]
      .sh(`systemd-run -p After=load.service -p ExecStop='/bin/sleep ${slowSeconds}' sleep 1d`);
  }
  const began = performance.now(), seconds = () => Math.round((performance.now() - began) / 1000);
  let remark = "";
  if (event === "kill") await all((host) => host.killMount());
  else if (event === "reboot") await all((host) => host.reboot());
  else if (event === "poweroff") {
    await all((host) => host.poweroff());
    remark = `; off after ${seconds()} s, the slowest service took ${slowSeconds} s`;
  } else {
    const before = site.fenced().length;
    await all((host) => host.cutPower());
    // A majority that still runs fences the host, and rightly so if that is only booting by then.
    if (hosts.length === 1) await until("it is fenced", () => site.fenced().length > before);
  }
  // With two of three hosts there is a majority, which gives the third 30 s.
  await all(async (host) => {
    await pause(random.below(8000));
    await host.boot();
  });
  await site.each((host) => host.mounted());
  return `${remark}; all mounted after ${seconds()} s`;
}

/** The world around the site changes: somebody leaves, and the clocks step. No user's program may notice. */

import { pause } from "../../../fs/sys/pause.ts";
import { bash, unpacked } from "../systems.ts";
import { LEAVER } from "./configuration.ts";
import type { Status, Step } from "./world.ts";

const HOUR_MS = 3_600_000;
/** The users work for this long under each wrong time. */
const WRONG_MS = 30_000;

export const ADD_LEAVER = `useradd -u ${LEAVER.uid} ${LEAVER.name}`;

/** The agents still start, and serve a reader of her released file. `status` names the rule. */
export const deleteAccount: Step = async (world, dice) => {
  const { site } = world, path = `"/mnt/vol/thèse ${dice.below(1e9)}"`;
  await world.administer(
    dice,
    `seq 5000 >${path}; chown ${LEAVER.name} ${path}; scoutfs archive release --wait ${path}`,
  );
  for (const host of site.hosts) {
    await world.run(host, `userdel ${LEAVER.name}; systemctl restart scoutfs-archive`);
  }
  await world.administer(dice, `seq 5000 | cmp - ${path}; rm ${path}`);
  const namesHer = ({ reasons }: Status) =>
    reasons.some(({ id, text }) => id === "setting_unresolved" && text.includes(LEAVER.name));
  await world.untilStatus(dice, "status names the account", namesHer);
  for (const host of site.hosts) await world.run(host, ADD_LEAVER);
};

/**
 * The agents' clocks are two hours ahead, then as far behind, and then right again. The kernel's
 * clock is this machine's, so the times of files stay right.
 */
export const stepClock: Step = async (world, dice) => {
  const { site, shared } = world, faketime = await unpacked("libfaketime");
  const setClocks = (hours: number) =>
    bash(`cd ${shared}; printf '%+dh\\n' ${hours} >time.new; mv time.new time`);
  await bash(`cp -n ${faketime}/usr/lib/*/faketime/libfaketimeMT.so.1 ${shared}/faketime.so`);
  await setClocks(0);
  for (const host of site.hosts) {
    await world.run(
      host,
      `dir=/run/systemd/system/scoutfs-archive.service.d; mkdir -p $dir
      printf '[Service]\\nEnvironment=%s\\n' "LD_PRELOAD=/site/faketime.so FAKETIME_TIMESTAMP_FILE=/site/time \\
        FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_FORCE_MONOTONIC_FIX=0 FAKETIME_CACHE_DURATION=1 NO_FAKE_STAT=1" >$dir/time.conf
      systemctl daemon-reload; systemctl restart scoutfs-archive`,
    );
  }
  // Two hours are longer than the points are kept.
  world.points = [];
  for (const hours of [2, -2, 0]) {
    await setClocks(hours);
    await pause(WRONG_MS);
    await world.administer(dice, "touch /mnt/vol/home");
    await world.untilStatus(
      dice,
      `the newest point is ${hours} hours off`,
      ({ newestPoint }) => Math.round((newestPoint! - Date.now()) / HOUR_MS) === hours,
    );
  }
};

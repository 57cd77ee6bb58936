/**
 * Runs the manual's commands on the hosts of the test site. The site's devices are small, and its
 * `scp`, `ipmitool`, `timedatectl` and file servers are stand-ins.
 */

import { type Example, examplesOf } from "../archive/manual/examples.ts";
import type { Host, Site } from "./site.ts";
import { bash } from "./systems.ts";

/**
 * `scp` puts the files into /site/post, and `deliver` takes them to their host. `ipmitool` notes the
 * first order of each fence command, for `Site.fenced`.
 */
export const STAND_INS = String.raw`
  install /dev/stdin /usr/local/bin/scp <<'END'
#!/bin/sh
for last; do :; done; to=/site/post/$(echo "$last" | tr -d :); mkdir -p $to; shift
for file; do [ "$file" = "$last" ] || cp -a "$file" $to; done
END
  install /dev/stdin /usr/local/bin/ipmitool <<'END'
#!/bin/sh
words=$(echo "$*" | sed 's/bmc\([0-9]\).example.org/\1/')
case $* in *off) ! mkdir /run/asked.$(cut -d' ' -f5 /proc/$$/stat) 2>/dev/null || /site/bin/note ;; esac
exec /site/bin/ipmitool $words
END
  printf '#!/bin/sh\necho yes\n' | install /dev/stdin /usr/local/bin/timedatectl
  for name in nas offsite; do mkdir -p /site/$name; ln -s /site/$name /srv/$name; done
  mkdir -p /etc/cron.d; systemctl start network-online.target`;

const deliver = ({ dir }: Site, { name, root }: Host) =>
  bash(
    `post=${dir}/shared/post/${name}; [ ! -e $post ] || { cp -a $post/etc ${root}; rm -r $post; }`,
  );

/** The hosts that the example's prompt names. */
export function hostsOf(site: Site, { prompt }: Example): Host[] {
  const name = prompt.slice(0, -1) || "host1";
  return site.hosts.filter((host) => name === "all" || host.name === name);
}

/** Returns what the command prints. */
export async function runOn(site: Site, host: Host, command: string): Promise<string> {
  await deliver(site, host);
  const printed = await host.sh(`exec 2>&1; cd\n${command.replace("mkfs", "mkfs -A")}`);
  return printed.replaceAll(/.*allowing with -A\n/g, "");
}

/** The examples that make the volume and mount it on so many hosts. They create no archive. */
function settingUp(count: number): Example[] {
  const edited = (names: string[], unwanted: RegExp) =>
    names.flatMap(examplesOf).filter(({ command }) => /mkfs|setup|scp|bmc/.test(command))
      .map((example) => ({ ...example, command: example.command.replaceAll(unwanted, "") }));
  if (count === 1) {
    return edited(
      ["../one-host#set-it-up", "../one-host#with-a-directory"],
      /^apt.*| --archive.*/g,
    );
  }
  return edited([
    "../production#make-the-volume-and-set-up-the-first-host",
    "../production#set-up-the-other-hosts",
  ], count === 2 ? /\{|,archive.toml\}| host3| --controller 10.77.0.3\S+/g : /\{|,archive.toml\}/g);
}

/** Adds mount options to a command that runs `setup`, and lets its failure show. */
const withOptions = (command: string, options: readonly string[]): string =>
  `set -o pipefail; ${command}`
    .replace("scoutfs setup", ["scoutfs setup", ...options].join(" -o "));

export async function setUpByPages(site: Site, options: readonly string[]): Promise<void> {
  await site.each((host) => host.sh(STAND_INS));
  for (const example of settingUp(site.hosts.length)) {
    for (const host of hostsOf(site, example)) {
      await runOn(site, host, withOptions(example.command, options));
    }
  }
}

/** The pages' command that sets this host up. */
export function setupCommandOf(site: Site, host: Host, options: readonly string[]): string {
  const { command } = settingUp(site.hosts.length).find((example) =>
    example.command.includes("scoutfs setup") && hostsOf(site, example).includes(host)
  )!;
  return withOptions(command, options);
}

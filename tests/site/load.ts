/** A service on each host that writes files all the time, and the check that none of them is lost. */

import assert from "node:assert/strict";
import { type Host, type Site, until } from "./site.ts";

const SERVICE = `[Unit]
After=remote-fs.target
StartLimitIntervalSec=0
[Service]
ExecStart=python3 /site/load.py write
StandardError=null
Restart=always
RestartSec=1
[Install]
WantedBy=multi-user.target
`;

export class Load {
  /** Files that were checked, and must stay. */
  readonly kept: string[] = [];
  /** Files that were closed but not synced when their mount crashed, and are gone. */
  excused = 0;
  /** How many lines of each host's ledger were checked. */
  readonly #checked = new Map<Host, number>();

  private constructor(private readonly site: Site) {}

  static async start(site: Site): Promise<Load> {
    Deno.copyFileSync(new URL("load.py", import.meta.url), `${site.dir}/shared/load.py`);
    await site.each((host) =>
      host.sh(`mkdir -p /mnt/vol/load/{common,${host.name}}; sync /mnt/vol; : >/var/ledger
        echo '${SERVICE}' >/etc/systemd/system/load.service; systemctl enable --now load`)
    );
    return new Load(site);
  }

  /** Returns when every host has written more. */
  async goesOn(): Promise<void> {
    await this.site.each((host) => {
      const before = ledger(host).length;
      return until(`${host.name} writes`, () => ledger(host).length > before + 20);
    });
  }

  /** Checks what was written since the last time; `crashed` may have lost what they had not synced. */
  async check(crashed: readonly Host[] = []): Promise<void> {
    for (const host of this.site.hosts) {
      const checked = this.#checked.get(host) ?? 0, entries = ledger(host).slice(checked);
      this.#checked.set(host, checked + entries.length);
      const reader = this.site.hosts[host.nr % this.site.hosts.length];
      const lost = new Set(await this.#notWhole(reader, entries.map(([, path]) => path)));
      const owed = entries.filter(([how]) => how === "synced" || !crashed.includes(host));
      assert.deepEqual(owed.filter(([, path]) => lost.has(path)), [], "files are lost");
      this.excused += lost.size;
      this.kept.push(...entries.map(([, path]) => path).filter((path) => !lost.has(path)));
    }
  }

  /** Ends the load, and reads all files again. */
  async stop(): Promise<void> {
    const { site } = this;
    await site.each((host) => host.sh("systemctl disable --now load"));
    await this.check();
    // A file that was open at a crash is in no ledger.
    await site.hosts[0].sh(
      "set -o pipefail; find /mnt/vol/load -type f | python3 /site/load.py check",
    );
    assert.deepEqual(await this.#notWhole(site.hosts[0], this.kept), [], "files are lost");
  }

  /** Stops, powers the site off, and checks the volume. */
  async finish(): Promise<void> {
    const { site } = this;
    await this.stop();
    await site.each((host) => host.poweroff());
    await site.fsck();
  }

  async #notWhole(reader: Host, paths: readonly string[]): Promise<string[]> {
    Deno.writeTextFileSync(`${this.site.dir}/shared/paths`, paths.join("\n"));
    return (await reader.sh("python3 /site/load.py check </site/paths")).split("\n").filter(
      Boolean,
    );
  }
}

const ledger = (host: Host): string[][] =>
  Deno.readTextFileSync(`${host.root}/var/ledger`).split("\n").slice(0, -1)
    .map((line) => line.split(" "));

/** docs/one-host.md on the test site: `deno test -A tests/archive/manual/one_host.ts`. */

import assert from "node:assert/strict";
import { BUCKET_SERVER, Targets } from "../../site/campaign/targets.ts";
import { hostsOf, runOn, STAND_INS } from "../../site/pages.ts";
import { type Site, withSite } from "../../site/site.ts";
import { debianPackage } from "../../site/systems.ts";
import { examplesOf, mismatchOf } from "./examples.ts";

/** The port and the cluster key that `mkfs` draws. */
const VARYING = /(?<=127\.0\.0\.1:)\d+|(?<=fingerprint )\w+/g;

async function follow(site: Site, name: string, exchange = (command: string) => command) {
  for (const example of examplesOf(name)) {
    const [host] = hostsOf(site, example);
    const printed = await runOn(site, host, `set -o pipefail; ${exchange(example.command)}`);
    if (example.at !== null) assert.equal(mismatchOf(example, printed, VARYING) ?? "", "");
    // An administrator is slower to reach the next host than this mount is to start.
    if (printed.includes("the mount waits")) await host.until("scoutfs status | grep 'this mount'");
  }
}

/** The site's hosts come with the package, so the first one loses it before the page installs it. */
async function install(site: Site): Promise<void> {
  const [host] = site.hosts;
  // The site's own file server is in memory, which `setup` refuses.
  await site.each((each) =>
    each.sh(`${STAND_INS}; mkdir -p /site/disk; ln -sfn /site/disk /srv/nas`)
  );
  await host.sh("dpkg --purge scoutfs; rm -rf /etc/scoutfs");
  Deno.copyFileSync(await debianPackage(), `${host.root}/root/scoutfs_amd64.deb`);
  await follow(site, "../one-host#set-it-up");
}

async function prove(site: Site): Promise<void> {
  const [host] = site.hosts;
  await follow(site, "../one-host#prove-it/1");
  await host.cutPower();
  await host.boot();
  await host.mounted();
  await follow(site, "../one-host#prove-it/2");
  await host.sh("scoutfs setup --check");
}

Deno.test("one host archives to a directory, survives a power cut, and grows to three", () =>
  withSite({ hosts: ["setup", "setup", "setup"], isBare: true }, async (site) => {
    await install(site);
    await follow(site, "../one-host#with-a-directory");
    await prove(site);
    const [{ command }] = examplesOf("../one-host#with-a-directory");
    assert.doesNotMatch(await site.hosts[0].sh(command), /^(?!ok: |archive \w+ of .* is ready)/m);
    await site.hosts[0].sh("scoutfs archive release --wait /mnt/vol/numbers");
    await follow(site, "../one-host#grow-to-three-hosts");
    await site.each((host) => host.until("scoutfs setup --check; scoutfs archive status"));
    assert.deepEqual(site.fenced(), []);
  }));

Deno.test("one host archives to a bucket, and survives a power cut", () =>
  withSite({ hosts: ["setup"], isBare: true }, async (site) => {
    await using targets = await Targets.start(site);
    const keys = Deno.readTextFileSync(targets.server.credentials).trim();
    await install(site);
    await follow(
      site,
      "../one-host#with-a-bucket",
      (command) =>
        command.replace("https://s3.example.org", BUCKET_SERVER).replace("ID:SECRET", `'${keys}'`),
    );
    await prove(site);
  }));

/**
 * A real mount with three targets, and the losses of docs/archive/recovery.md. The archive's commands run
 * in this process, which spares their start.
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { generateX25519Identity, identityToRecipient } from "age-encryption";
import { main } from "../../../cli/main.ts";
import { wipeLeaves } from "../../helpers/damage/wipe_leaf.ts";
import { run, type TestVolume } from "../../helpers/volume.ts";

/** With their attributes they fill several leaves, so that `fsck` drops only some files. */
const MAILS = 24, ATTRIBUTE_BYTES = 8000;
const ROTTING = "these bytes will rot", SPOILT = "a copy of this is spoilt";

export class Site {
  /** What users expect to find. */
  readonly files = new Map<string, string>();
  readonly transcript: string[] = [];
  readonly config: string;
  mailIno = 0;

  constructor(readonly volume: TestVolume) {
    this.config = `${volume.dir}/site/archive.toml`;
    for (const [name, value] of Object.entries(volume.env)) Deno.env.set(name, value);
  }

  path(name: string): string {
    return `${this.volume.dir}/site/${name}`;
  }

  async sh(script: string): Promise<string> {
    const { code, out, err } = await run("bash", ["-ec", script], { cwd: this.volume.dir });
    assert.equal(code, 0, `${script}: ${err}`);
    return out.trim();
  }

  /** `scoutfs archive` with these words. */
  async archive(line: string): Promise<{ code: number; said: string }> {
    let said = "";
    const { stdout, stderr } = Deno, before = [stdout.writeSync, stderr.writeSync];
    stdout.writeSync = stderr.writeSync = (bytes) => {
      said += Buffer.from(bytes).toString();
      return bytes.length;
    };
    try {
      const code = await main(["archive", "-c", this.config, ...line.split(" ")]);
      this.transcript.push(`# ${line} (exit status ${code})\n${said}`);
      return { code, said };
    } finally {
      [stdout.writeSync, stderr.writeSync] = before;
      Deno.exitCode = 0;
    }
  }

  async #succeed(line: string): Promise<void> {
    const { code, said } = await this.archive(line);
    assert.equal(code, 0, said);
  }

  #put(path: string, text = `the text of ${path}`): void {
    this.files.set(path, text);
    Deno.writeTextFileSync(`${this.volume.mnt}/${path}`, text);
  }

  mount(): Promise<void> {
    return this.volume.mount("noatime,trim_metadata");
  }

  async #configure(): Promise<void> {
    await this.sh("mkdir site");
    const [agent, spare] = [await generateX25519Identity(), await generateX25519Identity()];
    Deno.writeTextFileSync(this.path("agent.key"), agent, { mode: 0o600 });
    Deno.writeTextFileSync(this.path("spare.key"), spare, { mode: 0o600 });
    const text = `mount = "${this.volume.mnt}"
      spool = "${this.path("spool")}"
      settle = "0s"
      rule = [{ path = "solo/**", copies = ["a"] }, { copies = ["a", "b", "vault"] }]
      [target.a]
      directory = "${this.path("a")}"
      [target.b]
      directory = "${this.path("b")}"
      [target.vault]
      directory = "${this.path("vault")}"
      compress = "zstd"
      encrypt = "${this.path("agent.key")}"
      recipients = ["${await identityToRecipient(spare)}"]\n`;
    Deno.writeTextFileSync(this.config, text);
  }

  /** After `fstrim`, `fsck` finds no older copy of a block. */
  async #save(name: string): Promise<void> {
    await this.#succeed("run --once");
    await this.sh("fstrim mnt");
    await this.volume.umountAndWait();
    await this.sh(`mkdir ${name}; cp -a --sparse=always *.img site ${name}`);
  }

  /** Leaves the states `earlier` and `last`. Only `a` has `solo/only`, which is offline in both. */
  async prepare(): Promise<void> {
    const { mnt, port, meta, data } = this.volume;
    await this.sh("mkdir blank; cp --sparse=always *.img blank");
    const made = await this.volume.scoutfs(
      "mkfs",
      "-A",
      "-f",
      "-Q",
      `0,127.0.0.1,${port}`,
      meta,
      data,
    );
    assert.equal(made.code, 0, made.err);
    await this.#configure();
    await this.mount();
    await this.#succeed("init");
    await this.sh("mkdir mnt/{mail,solo,work}");
    for (const path of ["solo/only", "work/edited", "work/deleted"]) this.#put(path);
    this.#put("work/online", ROTTING);
    this.#put("work/offline", SPOILT);
    await this.#succeed(`release --wait ${mnt}/solo/only ${mnt}/work/offline`);
    for (let i = 0; i < MAILS; i++) this.#put(`mail/${i}`);
    await this.sh(`setfattr -n user.note -v ${"x".repeat(ATTRIBUTE_BYTES)} mnt/mail/*`);
    this.mailIno = Deno.statSync(`${mnt}/mail/${MAILS / 2}`).ino!;
    await this.#save("earlier");
    await this.mount();
    this.#put("work/edited", "its later text");
    this.#put("work/later");
    await this.#succeed(`release --wait ${mnt}/work/later`);
    await this.#save("last");
  }

  async reset(): Promise<void> {
    if (this.volume.mounted) await this.volume.umountAndWait();
    await this.sh("rm -rf site state; cp -a --sparse=always last/* .");
    this.transcript.length = 0;
  }

  async spoil(files: string, text: string): Promise<void> {
    const path = `${this.volume.dir}/${await this.sh(`grep -rlaF '${text}' ${files}`)}`;
    const at = await this.sh(`grep -obazF '${text}' ${path} | cut -d: -f1`);
    await this.sh(`printf X | dd of=${path} bs=1 seek=${at} conv=notrunc`);
  }
}

export interface Loss {
  /** How its row in the page's table begins. */
  readonly row: string;
  /** It strikes after the others, when the volume is mounted again. */
  readonly isMounted?: true;
  strike(site: Site): Promise<unknown>;
}

/** In the order in which they strike. */
export const LOSSES = {
  snapshot: {
    row: "The volume was put back",
    strike: (site) => site.sh("cp --sparse=always earlier/*.img ."),
  },
  fsck: {
    row: "`fsck -y` has repaired",
    async strike({ volume, mailIno }) {
      wipeLeaves(volume.meta, mailIno);
      assert.equal((await volume.scoutfs("fsck", "-y", volume.meta, volume.data)).code, 1);
    },
  },
  deletion: {
    row: "Files were deleted",
    isMounted: true,
    strike: (site) => site.sh("rm -f mnt/work/deleted"),
  },
  rot: { row: "A file's data is corrupt", strike: (site) => site.spoil("data.img", ROTTING) },
  volume: {
    row: "The volume is lost",
    strike: (site) => site.sh("rm -r site/spool; cp --sparse=always blank/*.img ."),
  },
  backup: {
    row: "A target was put back",
    strike: (site) => site.sh("rm -r site/b; cp -a earlier/site/b site"),
  },
  copy: { row: "A copy is bad", strike: (site) => site.spoil("site/a/packs", SPOILT) },
  point: {
    row: "A copy is bad",
    strike: (site) => site.sh("truncate -s 20 $(ls site/a/catalog/points/* | tail -1)"),
  },
  a: { row: "Targets are lost", strike: (site) => site.sh("rm -r site/a") },
  b: { row: "Targets are lost", strike: (site) => site.sh("rm -r site/b; mkdir site/b") },
  key: { row: "The agent's key is lost", strike: (site) => site.sh("rm site/agent.key") },
  configuration: { row: "The configuration is lost", strike: (site) => Deno.remove(site.config) },
} satisfies Record<string, Loss>;

export type LossName = keyof typeof LOSSES;

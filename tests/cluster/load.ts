/**
 * Mixed work of several hosts on the same names, and the record of what they were promised. Whatever
 * is changed is read first, mostly on another host than the one that wrote it.
 *
 * Invariant: a file has one of its `possible` contents. That is one, unless a host died in the middle
 * of a change.
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { randomBytes, randomInt } from "node:crypto";
import * as fs from "node:fs/promises";
import type { TestHost } from "../helpers/hosts.ts";

const FILES = 200;
const MAX_BYTES = 128 << 10;

interface File {
  readonly name: string;
  /** Null: there is no such file. */
  possible: (Buffer | null)[];
}

/** Absent from a mount point that nothing is mounted on. */
const top = (host: TestHost): string => `${host.mnt}/load`;

/** Opens `path`, writes `bytes` if there are any, and calls fsync. */
async function durably(path: string, flags: string, bytes?: Uint8Array): Promise<void> {
  const file = await fs.open(path, flags);
  try {
    if (bytes !== undefined) await file.writeFile(bytes);
    await file.sync();
  } finally {
    await file.close();
  }
}

export class Load {
  acknowledged = 0;
  /** Those that no host is working on. */
  readonly #files = Array.from(
    { length: FILES },
    (_, i): File => ({ name: `f${i}`, possible: [null] }),
  );
  /** What was acknowledged of the log that all append to. */
  readonly #lines: string[] = [];
  #appends = 0;

  async prepare(host: TestHost): Promise<void> {
    await fs.mkdir(top(host));
    await durably(`${top(host)}/log`, "w");
  }

  /** One piece of work. A broken promise is an AssertionError. */
  async step(host: TestHost): Promise<void> {
    const choice = randomInt(10);
    if (choice === 0) return await this.#churn(host);
    if (choice < 4) await this.append(host);
    else {
      const [file] = this.#files.splice(randomInt(this.#files.length), 1);
      await this.#change(host, file).finally(() => this.#files.push(file));
    }
    this.acknowledged++;
  }

  /** While nobody works: `host` sees all that was acknowledged. */
  async verify(host: TestHost): Promise<void> {
    for (const file of this.#files) await this.#read(host, file);
    const lines = (await fs.readFile(`${top(host)}/log`, "utf8")).split("\n");
    const found = new Set(lines);
    assert.equal(found.size, lines.length, "a line of the log stands twice");
    assert.deepEqual(this.#lines.filter((line) => !found.has(line)), [], "lines are lost");
  }

  async #read(host: TestHost, file: File): Promise<Buffer | null> {
    const there = (await fs.readdir(top(host))).includes(file.name);
    const seen = there ? await fs.readFile(`${top(host)}/${file.name}`) : null;
    assert.ok(
      file.possible.some((p) => p === null || seen === null ? p === seen : p.equals(seen)),
      `host ${host.nr} reads in ${file.name} what was not acknowledged last`,
    );
    file.possible = [seen];
    return seen;
  }

  /** Replaces, lengthens or removes a file. */
  async #change(host: TestHost, file: File): Promise<void> {
    const path = `${top(host)}/${file.name}`, before = await this.#read(host, file);
    const choice = randomInt(4);
    if (before === null || choice < 2) {
      const bytes = randomBytes(randomInt(MAX_BYTES));
      file.possible.push(bytes);
      await durably(`${top(host)}/new${host.nr}`, "w", bytes);
      await fs.rename(`${top(host)}/new${host.nr}`, path);
    } else if (choice === 2) {
      const bytes = randomBytes(100);
      file.possible.push(Buffer.concat([before, bytes]));
      await fs.appendFile(path, bytes);
    } else {
      file.possible.push(null);
      await fs.unlink(path);
    }
    await durably(top(host), "r");
    file.possible.shift();
  }

  async append(host: TestHost): Promise<void> {
    const line = `${this.#appends++} of host ${host.nr}`;
    await durably(`${top(host)}/log`, "a", Buffer.from(`${line}\n`));
    this.#lines.push(line);
  }

  /** Work that nobody waits for: a small tree takes the place of the last one. */
  async #churn(host: TestHost): Promise<void> {
    const dir = `${top(host)}/tree${host.nr}`;
    await fs.rm(dir, { recursive: true, force: true });
    await fs.mkdir(dir);
    for (let i = 0; i < 20; i++) await fs.writeFile(`${dir}/${i}`, `${i}`);
  }
}

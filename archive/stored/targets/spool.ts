/**
 * Implements the spool, the agent's scratch space, in a directory of this host. Its temporary files
 * are unlinked as soon as they are created. Only lock files and kept databases have names.
 */

import { statfsSync } from "node:fs";
import type { DatabaseSync } from "node:sqlite";
import process from "node:process";
import { EINVAL, EIO } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { ArchiveClock, KeptDatabase, Spool, SpoolFile } from "../../base/env.ts";
import { SpoolError } from "../../base/errors.ts";
import { CREATE_NEW, DiskFile, errnoOfCall, reasonOfCall } from "./disk_file.ts";
import { openKeptDatabase } from "./kept_database.ts";
import { readFile } from "../../../fs/sys/host_record.ts";
import { holdersOf, openPrivate, removeIfAbandoned, tryLockFile } from "./lock_file.ts";

const LOCK_POLL_MS = 20;
/** After each so many tries, a process that waits for a lock checks whether its holder is dead. */
const TRIES_PER_CHECK = 250;

/** Whether the process is suspended, as by Ctrl-Z. */
const isStopped = (pid: number): boolean =>
  /^State:\s+T/m.test(readFile(`/proc/${pid}/status`) ?? "");

export class DirectorySpool implements Spool {
  /**
   * Several volumes can share a spool, so the name of each lock file includes `fsid`. `barred` has
   * the reason for each of the two paths that must not be used.
   */
  constructor(
    private readonly path: string,
    private readonly fsid: string,
    private readonly clock: ArchiveClock,
    private readonly keptPath = path,
    private readonly log = (_line: string) => {},
    private readonly barred: ReadonlyMap<string, string> = new Map(),
  ) {}

  freeBytes(): number {
    const { bavail, bsize } = this.#inDirectory(() => statfsSync(this.path));
    return bavail * bsize;
  }

  create(): SpoolFile {
    const path = `${this.path}/pack-${crypto.randomUUID()}`;
    const file = new DiskFile(this.#inDirectory(() => openPrivate(path, CREATE_NEW)));
    this.#inDirectory(() => Deno.removeSync(path));
    return {
      write: (data, offset) => file.write(data, offset).catch(this.#fail),
      read: async (into, offset) => {
        const count = await file.read(into, offset).catch(this.#fail);
        if (count < into.length) this.#fail(new FsError(EIO));
      },
      [Symbol.dispose]: () => file[Symbol.dispose](),
    };
  }

  database(): DatabaseSync {
    return this.#inDirectory(() => {
      // Given an empty name, SQLite creates an unlinked file in its temporary directory. Make the
      // spool that directory, so that it also holds the temporary files for sorting.
      const database = new (process.getBuiltinModule("node:sqlite").DatabaseSync)("");
      database.exec(`PRAGMA temp_store_directory = '${this.path.replaceAll("'", "''")}'`);
      return database;
    });
  }

  keptDatabase(name: string): KeptDatabase {
    this.#requireAllowed(this.keptPath);
    try {
      return openKeptDatabase(`${this.keptPath}/${name}`);
    } catch (e) {
      throw new SpoolError(errnoOfCall(e), `${this.keptPath}/${name}: ${reasonOfCall(e)}`);
    }
  }

  async lock(name: string): Promise<Disposable> {
    const path = `${this.path}/${this.fsid}.${name}.lock`;
    for (let tries = 1, hasWarned = false;; tries++) {
      const lock = this.#inDirectory(() => tryLockFile(path));
      if (lock !== null) return lock;
      if (tries % TRIES_PER_CHECK === 0) {
        this.#inDirectory(() => removeIfAbandoned(path));
        const stopped = hasWarned
          ? undefined
          : this.#inDirectory(() => holdersOf(path)).find(isStopped);
        if (stopped !== undefined) {
          hasWarned = true;
          this.log(`warning: waiting for ${path}, which the suspended process ${stopped} holds`);
        }
      }
      await this.clock.sleep(LOCK_POLL_MS);
    }
  }

  /**
   * Runs `call` after making sure that the spool directory exists, since it may be removed at any
   * time.
   */
  #inDirectory<T>(call: () => T): T {
    this.#requireAllowed(this.path);
    try {
      Deno.mkdirSync(this.path, { recursive: true, mode: 0o700 });
      return call();
    } catch (e) {
      return this.#fail(e);
    }
  }

  #requireAllowed(path: string): void {
    const reason = this.barred.get(path);
    if (reason !== undefined) throw new SpoolError(EINVAL, reason);
  }

  readonly #fail = (e: unknown): never => {
    throw new SpoolError(errnoOfCall(e), `spool ${this.path}: ${reasonOfCall(e)}`);
  };
}

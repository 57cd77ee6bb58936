/** A model of a SCSI disk's persistent reservations (SPC-4), with paths that can fail. */

import { EOPNOTSUPP } from "../../format/errno.ts";
import { DeviceError } from "../../fs/io/errors.ts";
import {
  type DiskPath,
  type SharedDisk,
  WRITE_EXCLUSIVE_ALL_REGISTRANTS,
} from "../../fs/io/shared_disk.ts";

export class ModelDisk {
  /** By the name of a path. */
  readonly keys = new Map<string, bigint>();
  type: number | null = null;
  readonly paths = new Map<string, "down" | "silent">();
  /** Commands that it rejects, and those that it answers with success without doing them. */
  readonly rejects = new Set<keyof DiskPath>();
  readonly ignores = new Set<keyof DiskPath>();
  /** Paths whose preemptions get a conflict although they are registered, as LIO's can. */
  readonly barred = new Set<string>();
  /** Awaited before each command: for other orders of the hosts' commands. */
  delay: () => Promise<void> = () => Promise.resolve();

  constructor(readonly name: string) {}

  takesWritesOf(path: string): boolean {
    return this.type === null || this.keys.has(path);
  }

  /** As a host sees it; `paths` may change later. */
  through(paths: readonly string[]): SharedDisk {
    return { name: this.name, paths: () => paths.map((name) => this.#path(name)) };
  }

  #set(path: string, key: bigint): true {
    if (key !== 0n) this.keys.set(path, key);
    else this.keys.delete(path);
    if (this.keys.size === 0) this.type = null;
    return true;
  }

  #path(name: string): DiskPath {
    const { keys } = this;
    const run = async <T>(command: keyof DiskPath, work: () => T): Promise<T> => {
      await this.delay();
      if (this.paths.get(name) === "silent") await new Promise(() => {});
      if (this.paths.get(name) === "down") throw new DeviceError(name, "is down");
      if (this.rejects.has(command)) throw new DeviceError(name, `rejects ${command}`, EOPNOTSUPP);
      return work();
    };
    const change = (command: keyof DiskPath, own: bigint, work: () => boolean) =>
      run(command, () => this.ignores.has(command) || (keys.get(name) ?? 0n) === own && work());
    const remove = (paths: string[]) => paths.map((path) => this.#set(path, 0n)).length > 0;
    return {
      name,
      readKeys: () => run("readKeys", () => [...keys.values()]),
      readReservation: () => run("readReservation", () => this.type),
      register: (key) => run("register", () => void this.#set(name, key)),
      changeKey: (from, to) => change("changeKey", from, () => this.#set(name, to)),
      reserve: (own) =>
        change("reserve", own, () => {
          this.type ??= WRITE_EXCLUSIVE_ALL_REGISTRANTS;
          return this.type === WRITE_EXCLUSIVE_ALL_REGISTRANTS;
        }),
      preempt: (own, victim) =>
        change(
          "preempt",
          own,
          () =>
            !this.barred.has(name) &&
            remove([...keys.keys()].filter((p) => keys.get(p) === victim)),
        ),
      clear: (own) => change("clear", own, () => remove([...keys.keys()])),
    };
  }
}

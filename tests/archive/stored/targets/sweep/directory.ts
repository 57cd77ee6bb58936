/**
 * The real directory target, with the errnos that the manual pages give for each of its system calls.
 *
 * The calls are intercepted in the runtime. The filesystem has no rename that does not replace, as NFS
 * has none, so that giving a file its name is a call that can be intercepted too.
 */

import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { dirname, relative } from "node:path";
import { errnoNumber } from "../../../../../format/errno.ts";
import { FsError } from "../../../../../fs/io/errors.ts";
import { DiskFile } from "../../../../../archive/stored/targets/disk_file.ts";
import type { Call, Failure, Objects, Place } from "./place.ts";

const { dlopen } = Deno;
Object.assign(Deno, {
  dlopen: (name: string, symbols: Deno.ForeignLibraryInterface) =>
    "renameat2" in symbols ? { symbols: { renameat2: null } } : dlopen(name, symbols),
});
const { DirectoryTarget } = await import("../../../../../archive/stored/targets/directory.ts");
Object.assign(Deno, { dlopen });

interface DirectoryFailure extends Failure {
  readonly errno: string;
  /** The call has its effect first, as when a file server's reply is lost. */
  readonly isLate?: boolean;
}

const LOOKUPS = ["open", "stat"], GROWTH = ["mkdir", "create", "write", "sync", "link"];
const BY_PATH = [...LOOKUPS, "list", "mkdir", "create", "link", "remove"];

const errno = (name: string, more: Partial<DirectoryFailure> = {}): DirectoryFailure => (
  { name, errno: name, ...more }
);

const FAILURES: readonly DirectoryFailure[] = [
  errno("EIO"),
  errno("ESTALE"),
  errno("EIO", { name: "EIO of one file", ops: ["read"], ofObject: "read" }),
  errno("EUCLEAN", { ops: LOOKUPS, ofObject: "read" }),
  errno("EACCES", { name: "EACCES of one file", ops: ["open"], ofObject: "read" }),
  errno("EPERM", { ops: ["remove"], ofObject: "remove" }),
  errno("EACCES", { ops: BY_PATH }),
  errno("ENOSPC", { ops: GROWTH }),
  errno("EROFS", { ops: [...GROWTH, "truncate", "remove"] }),
  errno("EFBIG", { ops: ["write", "truncate"] }),
  errno("EMFILE", { ops: ["open", "create", "list"] }),
  errno("EOPNOTSUPP", { ops: ["link"] }),
  errno("ETIMEDOUT", {
    name: "a reply that is lost",
    ops: ["mkdir", "link", "remove"],
    isLate: true,
  }),
];

export class DirectoryPlace implements Place<DirectoryFailure> {
  readonly failures = FAILURES;
  failureAt: (call: Call) => DirectoryFailure | null = () => null;
  readonly #root = Deno.makeTempDirSync({ dir: "/dev/shm", prefix: "scoutfs-sweep-" });
  readonly #undo = new DisposableStack();

  constructor() {
    const paths = new WeakMap<DiskFile, string>(), run = this.#run.bind(this);
    const { open } = DiskFile, { stat, lstat, mkdir, link, remove, readDir } = Deno;
    const { read, write, sync, truncate, duplicate } = DiskFile.prototype;
    const byPath =
      <A extends unknown[], T>(op: string, call: (path: string, ...rest: A) => Promise<T>) =>
      (path: string, ...rest: A) => run(op, path, () => call(path, ...rest));
    const byFile = <A extends unknown[], T>(op: string, call: (...args: A) => Promise<T>) =>
      function (this: DiskFile, ...args: A) {
        return run(op, paths.get(this) ?? "", () => call.apply(this, args));
      };
    this.#replace(Deno, {
      stat: byPath("stat", stat),
      lstat: byPath("stat", lstat),
      mkdir: byPath("mkdir", mkdir),
      remove: byPath("remove", remove),
      link: (from: string, to: string) => run("link", to, () => link(from, to)),
      async *readDir(path: string) {
        yield* await run("list", path, () => Array.fromAsync(readDir(path)));
      },
    });
    this.#replace(DiskFile, {
      async open(path: string, flags: number) {
        const op = path.includes("/.incoming/") ? "create" : "open";
        const file = await run(op, path, () => open(path, flags));
        paths.set(file, path);
        return file;
      },
    });
    this.#replace(DiskFile.prototype, {
      read: byFile("read", read),
      write: byFile("write", write),
      sync: byFile("sync", sync),
      truncate: byFile("truncate", truncate),
      duplicate(this: DiskFile) {
        const file = duplicate.call(this);
        paths.set(file, paths.get(this)!);
        return file;
      },
    });
  }

  #replace(object: object, members: Record<string, unknown>): void {
    for (const [name, member] of Object.entries(members)) {
      const before = Reflect.get(object, name);
      Reflect.set(object, name, member);
      this.#undo.defer(() => void Reflect.set(object, name, before));
    }
  }

  async #run<T>(op: string, path: string, call: () => Promise<T>): Promise<T> {
    const isInside = `${path}`.startsWith(this.#root);
    const failure = isInside ? this.failureAt({ op, key: relative(this.#root, path) }) : null;
    if (failure === null) return await call();
    if (failure.isLate) await Promise.allSettled([call()]);
    throw new FsError(errnoNumber(failure.errno)!);
  }

  open() {
    return new DirectoryTarget("a", this.#root);
  }

  load(objects: Objects): void {
    rmSync(this.#root, { recursive: true });
    mkdirSync(this.#root);
    for (const [key, bytes] of objects) {
      mkdirSync(dirname(`${this.#root}/${key}`), { recursive: true });
      writeFileSync(`${this.#root}/${key}`, bytes);
    }
  }

  objects(): Objects {
    const keys = readdirSync(this.#root, { recursive: true, withFileTypes: true })
      .filter((entry) => entry.isFile())
      .map(({ parentPath, name }) => relative(this.#root, `${parentPath}/${name}`))
      .filter((key) => !key.startsWith(".incoming/"));
    return new Map(keys.map((key) => [key, new Uint8Array(readFileSync(`${this.#root}/${key}`))]));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#undo.dispose();
    await Deno.remove(this.#root, { recursive: true });
  }
}

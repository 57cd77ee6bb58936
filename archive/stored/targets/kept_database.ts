/**
 * A database in a folder of this host that several processes share, and that any of them may discard.
 *
 * Invariant: a file's name is used once. SQLite finds its log by that name, so a process that still has
 * a discarded file open would otherwise harm its successor. The link `current` names the one in use.
 */

import process from "node:process";
import { closeFd } from "../../../fs/sys/libc.ts";
import type { KeptDatabase } from "../../base/env.ts";
import { CREATE_NEW } from "./disk_file.ts";
import { openPrivate } from "./lock_file.ts";

const FILE = /^[0-9a-f-]{36}\.sqlite$/;

function unlessMissing<T>(call: () => T): T | null {
  try {
    return call();
  } catch (e) {
    if (e instanceof Deno.errors.NotFound) return null;
    throw e;
  }
}

/** Null if there is no link. */
function currentIn(folder: string): string | null {
  const link = `${folder}/current`, info = unlessMissing(() => Deno.lstatSync(link));
  if (info === null) return null;
  return info.isSymlink ? unlessMissing(() => Deno.readLinkSync(link)) : "";
}

/** Removes the link if it names `file`, and then the files of that database. */
function discard(folder: string, file: string): void {
  const remove = (name: string) =>
    unlessMissing(() => Deno.removeSync(`${folder}/${name}`, { recursive: true }));
  if (currentIn(folder) === file) remove("current");
  if (FILE.test(file)) { for (const suffix of ["", "-wal", "-shm"]) remove(file + suffix); }
}

function create(folder: string): void {
  const file = `${crypto.randomUUID()}.sqlite`, left = [...Deno.readDirSync(folder)];
  // SQLite gives its log the mode of this file, and the names of users' files are in both.
  closeFd(openPrivate(`${folder}/${file}`, CREATE_NEW));
  try {
    Deno.symlinkSync(file, `${folder}/current`);
  } catch (e) {
    if (!(e instanceof Deno.errors.AlreadyExists)) throw e;
    return discard(folder, file);
  }
  for (const { name } of left) discard(folder, name.replace(/-(wal|shm)$/, ""));
}

export function openKeptDatabase(folder: string): KeptDatabase {
  for (;;) {
    Deno.mkdirSync(folder, { recursive: true, mode: 0o700 });
    const file = currentIn(folder);
    if (file === null) create(folder);
    else if (!FILE.test(file) || unlessMissing(() => Deno.statSync(`${folder}/${file}`)) === null) {
      discard(folder, file);
    } else {
      const sqlite = new (process.getBuiltinModule("node:sqlite").DatabaseSync)(
        `${folder}/${file}`,
      );
      return {
        name: folder,
        place: `${Deno.hostname()} ${folder}`,
        sqlite,
        discard() {
          discard(folder, file);
          sqlite.close();
        },
        [Symbol.dispose]: () => sqlite.close(),
      };
    }
  }
}

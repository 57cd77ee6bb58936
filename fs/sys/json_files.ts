/** Directories of small JSON files, which other processes read while they come and go. */

/** Replaces `DIR/NAME.json` as a whole. `mode` is that of a new directory; files have it without x. */
export function writeJsonFile(dir: string, name: string, value: unknown, mode = 0o755): void {
  Deno.mkdirSync(dir, { recursive: true, mode });
  const making = `${dir}/${name}.${Deno.pid}.new`;
  Deno.writeTextFileSync(making, JSON.stringify(value) + "\n", { mode: mode & 0o666 });
  Deno.renameSync(making, `${dir}/${name}.json`);
}

export function readJsonFiles<T>(dir: string): T[] {
  let entries: Deno.DirEntry[];
  try {
    entries = [...Deno.readDirSync(dir)];
  } catch {
    return []; // None was ever written.
  }
  return entries.filter(({ name }) => name.endsWith(".json")).flatMap(({ name }) => {
    try {
      return [JSON.parse(Deno.readTextFileSync(`${dir}/${name}`)) as T];
    } catch {
      return []; // It went while we looked, or was torn by a crash.
    }
  });
}

export function removeIfThere(path: string): void {
  try {
    Deno.removeSync(path, { recursive: true });
  } catch (e) {
    if (!(e instanceof Deno.errors.NotFound)) throw e;
  }
}

/**
 * Lets a command start without reading the code of all other commands. At every start, the runtime
 * reads each file that it can reach through imports with a literal path, even through dynamic
 * imports that never run. The files that declare commands therefore load each command's code like
 * this:
 *
 *     const lazy = lazyImports(import.meta);
 *     const loadDf = lazy<typeof import("./df.ts")>("./df.ts");
 *
 * The runtime follows neither path. The type checker and tests/house follow the first one, and
 * tests/house checks that both are the same. packaging/compile.ts includes every file.
 *
 * Invariant: `lazy` is used only to choose the command, before its work begins. A missing
 * permission to read the program's files therefore never ends a command halfway.
 */

const PROGRAM = new URL("../..", import.meta.url);

/** Returns `lazy` for the file of `meta`. Paths are relative to that file. */
export function lazyImports(meta: ImportMeta) {
  return <Module>(path: string) => async (): Promise<Module> => {
    // Unlike a literal import, this one needs a permission. The runtime would report its lack as a
    // TypeError, or ask the user about each file.
    if (Deno.permissions.querySync({ name: "read", path: PROGRAM }).state !== "granted") {
      throw new Deno.errors.NotCapable(`Requires read access to ${PROGRAM}`);
    }
    return await import(meta.resolve(path));
  };
}

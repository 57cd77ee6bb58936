/**
 * Lets a worker load `node:crypto` in a working directory whose name is not UTF-8: the runtime asks
 * for that name, only to fill `process.argv`, and fails. To be imported before all else.
 */

const { cwd } = Deno;

Deno.cwd = () => {
  try {
    return cwd();
  } catch {
    return "/proc/self/cwd";
  }
};

/** The pages of docs/archive/, for the tests that run their examples. */

export const pageOf = (name: string): string =>
  Deno.readTextFileSync(new URL(`../../docs/archive/${name}.md`, import.meta.url));

/** The `sh` blocks of a page, in order. */
export const examplesOf = (name: string): string[] =>
  [...pageOf(name).matchAll(/```sh\n([^]*?)```/g)].map(([, script]) => script);

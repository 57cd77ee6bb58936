/**
 * Collects the licences of the npm packages that the Debian package and the RPM bundle, by reading
 * them from these npm packages.
 *
 * Invariant: every bundled package ships with the text of its licence, or the build fails.
 */

import { existsSync, readdirSync } from "node:fs";

export interface Bundled {
  readonly name: string;
  /** The package's path below `node_modules`. */
  readonly folder: string;
  /** An SPDX expression. */
  readonly licence: string;
  /** The name of the file with the licence's text, in the package's folder. */
  readonly file: string;
}

const RUNTIME_TEXT = "packaging/deno.LICENSE";

/** A package as it was published, which may be without the text of its licence. */
type Declared = Omit<Bundled, "file"> & { readonly file: string | undefined };

const packageNames = (modules: string): string[] =>
  readdirSync(modules).flatMap((name) =>
    name.startsWith("@") ? readdirSync(`${modules}/${name}`).map((n) => `${name}/${n}`) : [name]
  ).sort();

/** Lists the packages at the path `below` in `modules`, and those in their own `node_modules`. */
function declaredIn(modules: string, below = ""): Declared[] {
  return packageNames(`${modules}/${below}`).flatMap((name) => {
    const folder = below + name, nested = `${folder}/node_modules/`;
    const { license } = JSON.parse(Deno.readTextFileSync(`${modules}/${folder}/package.json`));
    if (typeof license !== "string") throw new Error(`${name} names no licence`);
    const file = readdirSync(`${modules}/${folder}`).find((n) => /^(licen[cs]e|copying)/i.test(n));
    const others = existsSync(`${modules}/${nested}`) ? declaredIn(modules, nested) : [];
    return [{ name, folder, licence: license, file }, ...others];
  });
}

/**
 * Lists the packages in `modules` with their licences. If a package was published without its
 * licence's text, the text is copied from another package with the same licence and the same npm
 * scope, and thus the same authors.
 */
export function completeLicences(modules: string): Bundled[] {
  const all = declaredIn(modules);
  return all.map(({ name, folder, licence, file }) => {
    if (file !== undefined) return { name, folder, licence, file };
    const scope = `${name.split("/")[0]}/`;
    const sibling = all.find((p) => p.name.startsWith(scope) && p.licence === licence && p.file);
    if (sibling === undefined) throw new Error(`${name} comes without the text of ${licence}`);
    Deno.copyFileSync(
      `${modules}/${sibling.folder}/${sibling.file}`,
      `${modules}/${folder}/LICENSE`,
    );
    return { name, folder, licence, file: "LICENSE" };
  });
}

/** Returns the combined licence of our code, the runtime and the bundled npm packages. */
export function spdxExpression(bundled: readonly Bundled[]): string {
  const others = new Set(["MIT", ...bundled.map(({ licence }) => licence)]);
  return ["GPL-2.0-or-later", ...[...others].sort()].join(" AND ");
}

/** Debian's `copyright` file for a program that is installed in `home`. */
export function debianCopyright(home: string, bundled: readonly Bundled[]): string {
  const stanza = (files: string, holder: string, licence: string, text: string) =>
    `Files: ${files}\nCopyright: ${holder}\nLicense: ${licence}\n ${text}\n`;
  const common = (name: string) => `On Debian systems, see /usr/share/common-licenses/${name}.`;
  return [
    "Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/\n" +
    "Upstream-Name: scoutfs\n",
    stanza("*", "2026 the authors of scoutfs for Deno", "GPL-2+", common("GPL-2")),
    stanza(`${home.slice(1)}/bin/deno`, "the Deno authors", "MIT", `See ${home}/${RUNTIME_TEXT}.`),
    ...bundled.map(({ name, folder, licence, file }) => {
      const path = `${home}/node_modules/${folder}`;
      const also = licence === "Apache-2.0" ? `\n ${common(licence)}` : "";
      const text = `See ${path}/${file}.${also}`;
      return stanza(`${path.slice(1)}/*`, `the authors of ${name}`, licence, text);
    }),
  ].join("\n");
}

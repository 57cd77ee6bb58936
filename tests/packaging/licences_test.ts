/** The licences that packages declare are those of what they bundle. */

import assert from "node:assert/strict";
import { copyProgram } from "../../cli/install/program.ts";
import { completeLicences, debianCopyright, spdxExpression } from "../../packaging/licences.ts";

function inFolder(body: (dir: string) => void): void {
  const dir = Deno.makeTempDirSync();
  try {
    body(dir);
  } finally {
    Deno.removeSync(dir, { recursive: true });
  }
}

Deno.test("every bundled package is declared with its own licence, whose text ships", () =>
  inFolder((dir) => {
    const home = `${dir}/scoutfs`;
    copyProgram(home);
    const bundled = completeLicences(`${home}/node_modules`);
    const licenceOf = (name: string) => bundled.find((p) => p.name === name)?.licence;
    assert.deepEqual(
      ["prom-client", "@opentelemetry/api", "commander", "smol-toml"].map(licenceOf),
      ["Apache-2.0", "Apache-2.0", "MIT", "BSD-3-Clause"],
    );
    // A licence that is new here must be checked against ours before it is added.
    assert.equal(
      spdxExpression(bundled),
      "GPL-2.0-or-later AND 0BSD AND Apache-2.0 AND BSD-3-Clause AND MIT",
    );
    const texts = [...debianCopyright(home, bundled).matchAll(/^ See (.*)\.$/gm)];
    assert.equal(texts.length, bundled.length + 1);
    for (const [, path] of texts) assert.match(Deno.readTextFileSync(path), /copyright/i, path);
  }));

Deno.test("a package without a licence, or without its text, is refused", () =>
  inFolder((dir) => {
    Deno.mkdirSync(`${dir}/bare`);
    Deno.writeTextFileSync(`${dir}/bare/package.json`, "{}");
    assert.throws(() => completeLicences(dir), /bare names no licence/);
    Deno.writeTextFileSync(`${dir}/bare/package.json`, '{"license":"ISC"}');
    assert.throws(() => completeLicences(dir), /bare comes without the text of ISC/);
  }));

Deno.test("a package in the folder of another is declared too", () =>
  inFolder((dir) => {
    for (const [folder, license] of [["@s/a", "MIT"], ["@s/a/node_modules/b", "ISC"]]) {
      Deno.mkdirSync(`${dir}/${folder}`, { recursive: true });
      Deno.writeTextFileSync(`${dir}/${folder}/package.json`, JSON.stringify({ license }));
      Deno.writeTextFileSync(`${dir}/${folder}/LICENSE`, license);
    }
    assert.match(
      debianCopyright("/home", completeLicences(dir)),
      /^Files: home\/node_modules\/@s\/a\/node_modules\/b\/\*\nCopyright: the authors of b\nLicense: ISC$/m,
    );
  }));

/** The globs of rules, by examples and beside git and bash. */

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { globMatcher } from "../../../../archive/base/policy/globs.ts";

const words = (text: string): string[] => text.trim().split(/\s+/);
const pairsOf = (firsts: string[], seconds = firsts): string[] =>
  firsts.flatMap((first) => seconds.map((second) => first + second));

Deno.test("globs match dot files and any bytes", () => {
  const cases: [string, string[], string[]][] = [
    ["s/**", ["s/a", "s/.a/.b", "s/\n/\udcff\n", "s/\\", "s/..."], ["s", "sx/a", "a/s/b"]],
    ["**", ["a", ".a", "\n/\r"], []],
    ["*.{o,tmp}", ["a.o", "\n/.tmp", "d.o/a"], ["a.out", "a.o\n"]],
    ["/top", ["top", "top/a"], ["a/top"]],
    ["/mnt/vol/a/", ["a/b"], ["a", "b/a/c"]],
    ["c++ (old)/[!a]?", ["c++ (old)/b\udc80"], ["c++ old/bb", "c++ (old)/ab"]],
  ];
  for (const [pattern, yes, no] of cases) {
    assert.deepEqual([...yes, ...no].filter(globMatcher(pattern, "/mnt/vol")), yes);
  }
});

Deno.test("classes, sets and escapes in a glob match no more than they do in git", () => {
  const cases: [string, string[], string[]][] = [
    ["core.[[:digit:]]*", ["core.47", "d/core.1"], ["core_2.csv", "core/2025/a"]],
    ["*.tar.[[:digit:]]", ["a.tar.1"], ["a.tar_1", "a_tar.1"]],
    ["part.{1..3}", ["part.2"], ["part_2", "part.4"]],
    ["log[![:digit:]]*", ["logs"], ["log1", "log/a"]],
    ["/$$", ["$$"], ["$"]],
    ["a[+-9]b", ["a.b", "a1b"], ["a/b"]],
    [String.raw`run\d`, ["rund"], ["run1"]],
    [String.raw`a\\.\\\\`, [String.raw`a\.\\`], [String.raw`a\b\\`]],
  ];
  for (const [pattern, yes, no] of cases) {
    assert.deepEqual([...yes, ...no].filter(globMatcher(pattern, "/mnt/vol")), yes, pattern);
  }
});

Deno.test("each choice in braces is a glob, and an empty choice is not its directory", () => {
  const cases: [string, string[], string[]][] = [
    ["{/home,/projects}", ["home/a", "projects"], ["a/home", "homes"]],
    ["{/mnt/vol/a,/mnt/vol/b/}", ["a", "b/c"], ["b", "c", "mnt/vol/a"]],
    ["{raw/,results/}", ["raw/a", "d/results/a"], ["raw", "d/results"]],
    ["{*.tmp,/scratch}", ["a.tmp", "scratch/a"], ["d/a.tmp", "d/scratch"]],
    [
      "/projects/{2020..2026}",
      ["projects/2020/a", "projects/2026"],
      ["projects/2027", "projects/2"],
    ],
    ["scan{10..12}*", ["scan10", "scan12.tif"], ["scan13", "scan25", "scan2027/a"]],
    ["tmp/{a,b,}", ["tmp/a/x", "tmp/b"], ["tmp/c", "tmp"]],
    ["tmp/{a/b,}", ["tmp/a/b"], ["tmp/c"]],
    ["{a/{b,c},d}/e", ["a/c/e", "d/e"], ["a/e", "a/d/e"]],
    ["{tmp,}", ["tmp"], ["a"]],
    ["{,old/}log", ["log", "old/log"], ["new/log"]],
    ["photos [old]", ["photos [old]/a", "photos o"], ["photos old"]],
    ["/mnt/vol", ["a", "b/c"], []],
    ["/mnt/vol/**.tar.gz", ["a.tar.gz", "d/e/a.tar.gz"], ["d/a.gz"]],
    ["{**/raw/**,/lab/**/*.tif}", ["raw/a", "d/raw/a", "lab/a.tif"], ["raw", "a.tif"]],
    ["./a", ["a"], ["b/a"]],
    [".", [], ["a"]],
  ];
  for (const [pattern, yes, no] of cases) {
    assert.deepEqual([...yes, ...no].filter(globMatcher(pattern, "/mnt/vol")), yes, pattern);
  }
});

Deno.test("a glob without braces matches the paths that git ignores for it", () => {
  using stack = new DisposableStack();
  const cwd = stack.adopt(
    Deno.makeTempDirSync(),
    (dir) => Deno.removeSync(dir, { recursive: true }),
  );
  execFileSync("git", ["init", "-q"], { cwd });
  const parts = words(
    String
      .raw`a a. * ? [ab] [!a] []a] [b-a] [a-] [+-9] [[:digit:]] [![:punct:]] $ (+ \* \d /a a/ **/a a/**`,
  );
  const globs = [...parts, ...pairsOf(parts)].filter((glob) =>
    !/\/\/|[^/]\*\*|\*\*[^/]/.test(glob)
  );
  const characters = words("a b d . 1 - / $ ] * (+");
  const paths = [...characters, ...pairsOf(characters), ...pairsOf(characters, pairsOf(characters))]
    .filter((path) => path.split("/").every((name) => !/^\.{0,2}$/.test(name)));
  let matches = 0;
  for (const glob of globs) {
    Deno.writeTextFileSync(`${cwd}/.gitignore`, glob);
    const args = ["-c", "core.excludesFile=", "check-ignore", "--stdin"];
    const { stdout } = spawnSync("git", args, { cwd, input: paths.join("\n"), encoding: "utf8" });
    const ignored = stdout.split("\n").filter(Boolean);
    assert.deepEqual(paths.filter(globMatcher(glob, "/mnt/vol")), ignored, glob);
    matches += ignored.length;
  }
  assert.ok(matches > 10_000, `${matches}`);
});

Deno.test("braces match the names to which bash expands them", () => {
  const parts = words(
    String
      .raw`x {a,b} {a,{b,c}d} {,a} {a} {1..12} {08..11} {9..7} {-1..1} {-02..1} {0..30..10} {a..c}
      {a..3} {1..3,7} {{1..2},z} \{a,b\} {a\,b,c}`,
  );
  const globs = pairsOf(parts).map((glob) => `f${glob}`);
  const script = globs.map((glob) => `echo ${glob}`).join("\n");
  const expansions = execFileSync("bash", ["-c", script], { encoding: "utf8" }).split("\n").map(
    words,
  );
  const names = [...new Set(expansions.flat())].filter(Boolean);
  for (const [i, glob] of globs.entries()) {
    const matched = names.filter(globMatcher(glob, "/mnt/vol"));
    assert.deepEqual(new Set(matched), new Set(expansions[i]), glob);
  }
});

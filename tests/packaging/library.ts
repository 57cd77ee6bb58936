/**
 * An ordinary user runs the manual's program for the archive on the installed npm package, and its types
 * are checked against that package. Not part of the suite: it builds the package, and needs the registry.
 *
 *     deno test -A tests/packaging/library.ts
 */

import { adminTest } from "../helpers/admin.ts";

const WORDS = new URL("../cli/archive.sh", import.meta.url).pathname;
const page = Deno.readTextFileSync(new URL("../../docs/developers/library.md", import.meta.url));
const [, EXAMPLE] = /## The archive\n[^]*?```ts\n([^]*?)```/.exec(page)!;

adminTest(
  "a program on the installed package stages a list, and waits for it",
  String.raw`. '${WORDS}'
  (cd $CHECKOUT; "$DENO" run -A packaging/package.ts $OLDPWD/built npm)
  mkdir app home; chown 1234 home; chmod 755 .; echo '{"type": "module"}' >app/package.json
  (cd app; npm install --no-audit --no-fund ../built/*.tgz); cp "$DENO" app/deno
  cat >app/example.ts <<'END'
${EXAMPLE}END
  sed 's/keepMs/keep/' app/example.ts >app/wrong.ts; chmod -R a+rX app
  (cd app; ./deno check example.ts; fails 1 "'keep' does not exist" ./deno check wrong.ts)

  configure nas; archive init
  for name in a b c; do cp original $MNT/$name; echo $MNT/$name; done >list
  archive release --wait -r $MNT; start_agent
  has "$(cd app; DENO_DIR=$PWD/../home as_user ./deno run -A example.ts ../list)" '^3 of 3 files'
  for name in a b c; do is_online $MNT/$name; cmp original $MNT/$name; done
  stop_agent; down`,
  { seconds: 900 },
);

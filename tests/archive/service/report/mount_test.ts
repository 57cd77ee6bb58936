/** `rehearse` and `report` on a real mount, and the page in Chromium. */

import { adminTest } from "../../../helpers/admin.ts";
import { testUnless } from "../../../helpers/needs.ts";

const path = (relative: string) => new URL(relative, import.meta.url).pathname;

/**
 * Debian's Chromium refuses to start on User-Mode Linux 5.10, which lists no features. QEMU is no
 * way out, because the page takes more than a quarter of an hour there.
 */
const hasBrowser = /^(flags|Features)\b/m.test(Deno.readTextFileSync("/proc/cpuinfo"));
if (!hasBrowser) {
  const row =
    '"Chromium does not start" in docs/filesystem/installing.md#what-was-tested-on-which-kernel';
  testUnless(`/proc/cpuinfo lists no features, ${row}`, "the report opens in Chromium", () => {});
}

adminTest(
  "a rehearsal finds a damaged copy, and status and the report show it",
  String.raw`
  . '${path("../../../cli/archive.sh")}'
  fill() { mkdir "$MNT/$1"; yes $3 | head -c $2 >"$MNT/$1/f" || true; }
  configure nas vault; archive init
  fill film 8M a; touch -d 2001-01-01 $MNT/film/f; chown 4321 $MNT/film/f
  fill '<img src=x onerror=alert(1)>' 3M b; fill "<a href='x'>&lt;<b>%{label}" 3M c
  fill '<!--<script>' 3M marked; fill $'\e[31m\n\xff\xe2\x80\xae' 3M d; : >$MNT/empty
  archive release --wait $MNT/film/f; archive run --once; fill fresh 2M e

  pack=$(grep -rl marked nas/packs); spoil $pack $(grep -abm1 ^marked $pack | cut -d: -f1)
  refused "^error: target nas: $MNT/<!--<script>/f: packs/.* wrong checksum" archive rehearse
  archive status >status || true
  has "$(<status)" 'rehearsal .*: failed, 4 files .*rehearsal .*: passed, 5 files \(20.00 MiB\) read, drawn from its catalog'
  has "$(archive status --json)" '"failures":\[\{"path":"[^"]*<script>/f".*"id":"rehearsal_failed"'
  refused "unknown target 'nass'" archive rehearse nass
  refused "files: '0' is not a number" archive rehearse --files 0

  echo old >report.html; chmod 644 report.html; ln report.html held; ln -s held link
  archive report -o report.html; is "$(stat -c %a report.html) $(<held)" '600 old'
  refused 'link is no regular file' archive report -o link
  refused '^error: none/r.html: No such file' archive report -o none/r.html
  mkdir small; mount -t tmpfs -o size=1m small small; echo old >small/r.html
  refused '^error: small/r.html: No space left' archive report -o small/r.html
  is "$(ls -A small) $(<small/r.html)" 'r.html old'
  if ${hasBrowser}; then $DENO run -A --no-check '${path("check_page.ts")}' report.html $MNT; fi
  down
`,
  { seconds: 400 },
);

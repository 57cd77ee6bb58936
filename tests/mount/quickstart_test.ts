/** The quick start cleans up when it is interrupted. */

import { adminTest } from "../helpers/admin.ts";

adminTest(
  "an interrupted quick start leaves no mount, process or file",
  String.raw`
  mkdir tmp; set -m
  # interrupt LINE SIGNAL STATUS PREFIX: with the prefix -, the whole process group gets the signal, as from Ctrl-C.
  interrupt() {
    : >out; TMPDIR=$PWD/tmp "$DENO" run -A --no-check $CHECKOUT/tests/quickstart.ts >out & job=$!
    until grep -q "$1" out; do kill -0 $job; sleep .05; done
    kill -$2 -- $4$job; status=0; wait $job || status=$?
    is "$(grep -c $PWD/tmp /proc/mounts || true) $(ls tmp)" '0 '; is $status $3
    released
  }
  interrupt 'scoutfs mount' INT 130 -
  interrupt 'cat mnt/report' TERM 143 ''
`,
);

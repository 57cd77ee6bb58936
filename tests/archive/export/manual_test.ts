/** The examples of docs/archive/leaving.md after the volume is gone, as root and as another user. */

import { adminTest } from "../../helpers/admin.ts";

const WORDS = new URL("../../cli/archive.sh", import.meta.url).pathname;
const page = Deno.readTextFileSync(new URL("../../../docs/archive/leaving.md", import.meta.url));
const examples = [...page.matchAll(/```sh\n([^]*?)```/g)].map(([, script]) =>
  script.replaceAll("/srv/", "$PWD/").replace("-c $PWD", "-c $OLDPWD")
    .replaceAll("scoutfs archive", "archive")
).join("");

adminTest(
  "the examples of exporting",
  String.raw`
  . '${WORDS}'
  configure nas; archive init
  mkdir -p $MNT/project/closed; cp original $MNT/project/report; echo secret >$MNT/project/closed/f
  chown 77 $MNT/project/report; chmod 4444 $MNT/project/report; chmod 500 $MNT/project/closed
  setfattr -n user.a -v b $MNT/project/report; setfacl -m u:5:r $MNT/project/report
  fields() { (cd $1; find project -printf '%p %m %U %T@\n' | sort; getfattr -dm '^(user|system)' project/report); }
  fields $MNT >fields; archive run --once; down; rmdir $MNT; sleep 1
  ${examples}
  for copy in new then unpacked; do cmp original $copy/project/report; done
  for copy in new unpacked; do fields $copy | diff fields -; done

  refused 'is in target nas' archive export --to nas/out
  refused 'original exists' archive export --tar original
  refused 'standard output: No space left' bash -c "scoutfs archive export -c $TOML --tar - >/dev/full"
  mkdir small; mount -t tmpfs -o size=1m small small
  refused 'small/a/b: No space left' archive export --to small/a/b; is "$(find small -name report)" ''

  '${Deno.execPath()}' eval "import { copyProgram } from '${
    import.meta.resolve("../../../cli/install/program.ts")
  }'
    copyProgram('program')"
  mkdir home; chown 1234 home; chmod 755 .; chmod -R a+rX program nas $TOML
  user() { DENO_DIR=$PWD/home setpriv --reuid=1234 --regid=1234 --clear-groups program/packaging/launcher.sh archive "$@"; }
  has "$(user export -c $TOML --to home/out 2>&1)" 'only root can set the owner .the first of 5 paths.*exported 4 paths'
  fields home/out | diff <(sed -E 's/ (0|77) / 1234 /; s/ 4444 / 444 /' fields) -
  rm home/out/project/closed/f; touch -r new/project/closed home/out/project/closed
  user export -c $TOML --to home/out; is $(<home/out/project/closed/f) secret
  is $(stat -c %a home/out/project/closed) 500`,
);

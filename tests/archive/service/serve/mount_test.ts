/** The server on a real mount over TLS, with gfal and `--server`; and the recipes of its page. */

import { adminTest } from "../../../helpers/admin.ts";
import { examplesOf } from "../../manual/examples.ts";

const WORDS = new URL("../../../cli/archive.sh", import.meta.url).pathname;

adminTest(
  "gfal and --server stage files over TLS, with the rights of the token's user",
  String.raw`
  . '${WORDS}'
  configure nas; archive init
  # The accounts of this mount namespace alone.
  (cat /etc/passwd; printf '%s:x:%d:4201::/:/bin/false\n' alice 4201 bob 4202) >passwd; mount --bind passwd /etc/passwd
  (cat /etc/group; echo lab:x:4277:alice) >group; mount --bind group /etc/group
  install -d -m 750 -g lab $MNT/lab; install -d -m 700 $MNT/closed
  for name in 'lab/a b' lab/$'\xff' closed/secret; do cp original "$MNT/$name"; done
  archive release -r --wait $MNT; echo new >$MNT/lab/new
  mkdir ca; key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
  openssl req -x509 $key -subj /CN=ca -keyout ca.key -out ca/ca.pem; openssl rehash ca
  certify() {
    openssl req -x509 $key -subj /CN=localhost -CA ca/ca.pem -CAkey ca.key -keyout key.pem -out $1 \
      -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost,IP:127.0.0.1
  }
  certify cert.pem; cat key.pem cert.pem >both.pem
  fails 64 'needs --cert' archive serve --listen 0.0.0.0:0
  start_server() {
    : >serve.log; scoutfs archive serve -c $TOML --listen 127.0.0.1:$1 --cert cert.pem --key key.pem 2>serve.log &
    server=$!; eventually 'grep -q serving serve.log || ! kill -0 $server'; url=$(grep -o 'https:.*' serve.log)
  }
  scoutfs archive serve -c $TOML --listen 127.0.0.1:0 --cert both.pem --key both.pem 2>both.log &
  eventually 'grep -q serving both.log'; kill $!; wait $!
  start_server 0
  export BEARER_TOKEN=$(archive token alice) X509_CERT_DIR=$PWD/ca GFAL_PYTHONBIN=/usr/bin/python3
  remote() { SSL_CERT_FILE=ca/ca.pem scoutfs archive "$@" --server $url; }
  refused 'certificate|Issuer' scoutfs archive requests --server $url

  # It waits through a restart of the server, and for an agent.
  id=$(remote stage --detach lab/$'\xff')
  remote wait $id >waited 2>&1 & waiter=$!
  has "$(gfal-archivepoll $url/lab/a%20b)" READY
  has "$(gfal-archivepoll $url/lab/new)" QUEUED
  eventually 'grep -q waiting waited'; kill $server; wait $server; start_server $(grep -o '[0-9]*$' <<<$url)
  start_agent --stage-only; wait $waiter; is_online $MNT/lab/$'\xff'; remote cancel $id

  has "$(gfal-bringonline --polling-timeout 60 $url/lab/a%20b)" 'a%20b READY'
  is_online "$MNT/lab/a b"; cmp original "$MNT/lab/a b"
  refused 'request' archive release "$MNT/lab/a b"
  gfal-evict $url/lab/a%20b; archive release "$MNT/lab/a b"
  has "$(gfal-bringonline --polling-timeout 60 $url/closed/secret 2>&1)" 'FAILED.*Permission denied'
  fails 1 '/lab/a b: offline, 2.86 MiB, copied' remote status /
  fails 1 'error: /closed: Permission denied' remote status /
  has "$(remote stage -r lab)" '^staged 1 file .* 2 already online'
  is "$(online_blocks $MNT/closed/secret)" 0

  # A renewal writes the key first.
  is_served() { has "$(openssl s_client -connect $(cut -d/ -f3 <<<$url) </dev/null)" "$(sed -n 2p $1 | tr + .)"; }
  certify renewed.pem; eventually 'grep -q "earlier certificate stays.*KeyMismatch" serve.log'
  is_served cert.pem; cat cert.pem >old.pem; head -c 100 ca/ca.pem | cat renewed.pem - >cert.pem
  sleep 5; is_served old.pem; cat renewed.pem ca/ca.pem >cert.pem; eventually 'grep -q reloaded serve.log'
  is_served renewed.pem

  # A number that has gone to another account.
  bobs=$(archive token bob); sed s/^bob:/eve:/ passwd >next; cat next >passwd
  BEARER_TOKEN=$bobs refused 'token is missing' remote requests
  archive token --revoke $(archive token --list alice | cut -d ' ' -f 1)
  refused 'token is missing, wrong or expired' remote requests
  kill $server; wait $server; stop_agent; down
`,
);

const [{ command: whenOnline }] = examplesOf(
  "requests#start-a-batch-job-when-its-data-is-online/1",
);
const [{ command: stageApp }] = examplesOf("requests#a-call-out-for-globus");

adminTest(
  "a batch job starts when its data is online, and the call-out of Globus does not wait",
  String.raw`
  . '${WORDS}'
  configure nas; install_for_users; archive init
  install -m 755 /dev/stdin when-online <<'END'
${whenOnline}END
  install -m 755 /dev/stdin stage-app <<'END'
${stageApp}END
  mkdir path; ln -s $PWD/program/packaging/launcher.sh path/scoutfs; top=$PWD
  alice() { (cd $MNT; as_user env HOME=$top/home DENO_DIR=$top/home PATH=$top/path:/usr/bin:/bin "$@"); }
  globus() { alice env GLOBUS_STAGE_TASKID=1 GLOBUS_STAGE_PATH=$MNT/$1 $top/stage-app; }
  cp original $MNT/lost; archive release --wait $MNT/lost; rm nas/packs/*/*.tar
  for name in one two; do cp original $MNT/$name; done; archive release --wait $MNT/{one,two}
  start_agent --stage-only

  mv nas away
  is "$(globus one)" archived; is "$(globus one)" archived
  is "$(archive requests --json | wc -l)" 1
  echo two >home/list
  job='getfattr --only-values -n scoutfs.offline two >~/seen; scoutfs archive cancel "$STAGE_REQUEST"'
  alice $top/when-online $top/home/list sh -c "$job" & batch=$!
  eventually '[ "$(archive requests --json | wc -l)" = 2 ]'; test ! -e home/seen
  mv away nas
  wait $batch; is "$(<home/seen)" 0; archive release $MNT/two
  eventually '[ "$(globus one)" = resident ]'

  echo lost >home/list
  fails 1 'have failed' alice $top/when-online $top/home/list touch $top/home/ran; test ! -e home/ran
  eventually '! globus lost 2>failure'; has "$(<failure)" 'lost: '
  stop_agent; down
`,
);

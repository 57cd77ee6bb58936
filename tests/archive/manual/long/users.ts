/** What ordinary users do: on the volume, in its past, and from other hosts. */

import { freePort } from "../../../helpers/ports.ts";
import { examplesOf, settingsOf } from "../examples.ts";
import { procedureTest, shown } from "../procedure.ts";

const port = freePort();

procedureTest(
  "users: they look, fetch, compare, ask from other hosts, and get old versions back",
  String.raw`
  install_for_users; targets main; setting 'requests.per_user = "15%"'
  echo '${settingsOf("staging#rules")}' >>$TOML; archive init; home=$MNT/home/alice
  fill $home/2025/harbour.mov 9M; fill $home/2026/river.mov 4M; echo 'Ask Bob for the scans.' >$home/notes.txt
  for i in $(seq 12); do fill $MNT/2025/$i 1M; done; fill $MNT/2024/all 50M
  fill $MNT/reel.mov 8M; fill $MNT/vault/a 1M; fill $MNT/videos/film 1M; echo '%PDF-1.4' 1<>$MNT/videos/film
  chown -R alice:lab $home; archive run --once
  echo 'They are in the vault.' >>$home/notes.txt; archive run --once; rm $home/notes.txt; archive run --once
  archive release -r $MNT/{2024,2025,reel.mov,vault,videos} $home/2025
  setting 'settle = "1h"'; sed -i '/^settle = 0/d' $TOML

  cd $home
  ${
    shown(
      "restoring-files#mount-the-past/1",
      {},
      { after: "past=$!; eventually 'grep -qs serving $printed'" },
    )
  }
  cd $top; start_agent; cd $home
  ${shown("../users#see-what-is-offline")}
  ${shown("../users#find-a-file-that-you-have-deleted")}
  ${shown("restoring-files#mount-the-past/2")}
  ${shown("../users#get-an-old-version-back")}
  is $(wc -l <notes.txt) 2; is $(wc -l <notes-old.txt) 1; umount /mnt/past; wait $past
  ${shown("../users#fetch-files-before-you-need-them")}
  fill /media/card/shoot/a.mov 3M; fill /media/card/shoot/b.mov 2M; chown -R alice /media/card
  record() { cd $top; stop_agent; archive run --once; start_agent; cd $home; }
  as_user cp -r /media/card/shoot 2026; archive copy 2026/shoot/a.mov; record
  ${shown("../users#check-before-you-delete-an-original/1", { exit: 1 })}
  archive copy 2026/shoot/b.mov
  ${shown("../users#check-before-you-delete-an-original/2")}
  test ! -e /media/card/shoot; cd $top

  ${shown("staging#how-much-is-staged")}
  is $(online_blocks $MNT/videos/film) 16
  ${shown("staging#keep-the-beginning-of-files-online")}
  ${shown("staging#stage-only-on-request", { exit: 2 })}

  mv /srv/archive /srv/away
  ${
    shown(
      "requests#ask-wait-and-let-go",
      {},
      { until: "staging" },
      {
        before:
          "mv /srv/away /srv/archive; eventually 'archive requests | grep -q \"done .*held\"'",
      },
    )
  }
  ${shown("requests#holds", { exit: 1 })}

  mkdir ca; key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
  openssl req -x509 $key -subj /CN=ca -keyout ca.key -out ca/ca.pem; openssl rehash ca
  openssl req -x509 $key -subj /CN=archive -CA ca/ca.pem -CAkey ca.key -keyout /etc/scoutfs/key.pem \
    -out /etc/scoutfs/cert.pem -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:archive.example.org
  alice "SSL_CERT_FILE=$top/ca/ca.pem X509_CERT_DIR=$top/ca GFAL_PYTHONBIN=/usr/bin/python3"
  ${shown("requests#start-the-server")}
  archive release -r $home/2025; cd home
  ${shown("requests#give-a-user-a-token")}
  ${shown("requests#ask-without-a-mount")}
  is_online $home/2025/harbour.mov
  ${
    shown("requests#gfal-and-other-wlcg-clients", {
      before: "alice 'BEARER_TOKEN=$(<alice.token)'",
    })
  }

  install -m 755 /dev/stdin when-online <<'END'
${examplesOf("requests#start-a-batch-job-when-its-data-is-online/1")[0].command}END
  printf '#!/bin/sh\ntouch "$1.submitted"\n' | install -m 755 /dev/stdin $top/path/sbatch
  echo $MNT/reel.mov >inputs.txt
  ${shown("requests#start-a-batch-job-when-its-data-is-online/2")}
  eventually 'test -e analyse.sh.submitted'; is_online $MNT/reel.mov
  cd $top; kill $serve; wait $serve; stop_agent; down
`,
  { exchange: { "0.0.0.0:8443": `127.0.0.1:${port}`, ":8443": `:${port}` }, seconds: 1200 },
);

/** Buckets on MinIO: as a target, with Object Lock, and as the source of an import. */

import { freePort } from "../../../helpers/ports.ts";
import { whyNoServer } from "../../../helpers/s3_servers.ts";
import { settingsOf } from "../examples.ts";
import { procedureTest, shown } from "../procedure.ts";

const port = freePort(), url = `http://127.0.0.1:${port}`;

const MINIO = String.raw`
  mkdir minio; coproc MINIO { cd minio; exec bash $CHECKOUT/tests/helpers/s3_servers.sh minio ${port} 0; }
  read -ru $MINIO; IFS=: read -r id secret <minio/keys
  trap 'kill -9 $(child_of $MINIO_PID) $(jobs -p) $(server) 2>/dev/null || true' EXIT
  request() { curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 -u $id:$secret -H x-amz-content-sha256:UNSIGNED-PAYLOAD "$@"; }
`;
const options = { exchange: { "https://s3.example.org": url }, unless: whyNoServer("minio") };

procedureTest(
  "s3: an encrypted bucket is set up, and another is imported",
  String.raw`${MINIO}
  project
  ${shown("s3#set-it-up/1")}
  sed -i "s/= ID/= $id/; s/= SECRET/= $secret/" /etc/scoutfs/s3.key
  ${shown("s3#set-it-up/2")}
  echo '${settingsOf("s3#set-it-up")}' | sed "s/age1[a-z0-9]*/$(age-keygen -y safe.key)/" >$TOML
  ${shown("s3#set-it-up/3")}
  ${shown("s3#set-it-up/4")}
  request -X PUT ${url}/scans; request -T report ${url}/scans/2020/report; install -m 600 minio/keys /etc/scoutfs/old.keys
  ${shown("importing#import-a-bucket")}
  archive stage $MNT/2020/report; cmp report $MNT/2020/report; down
`,
  options,
);

procedureTest(
  "s3: a bucket is locked, and an intruder is noticed",
  String.raw`${MINIO}
  project; install -m 600 minio/keys /etc/scoutfs/vault.key
  printf '%s\n' 'mount = "/mnt/vol"' 'settle = 0' '${settingsOf("object-lock#set-it-up")}' >$TOML
  request -X PUT ${url}/vault
  ${shown("object-lock#set-it-up", { exit: 1 })}
  request -X DELETE ${url}/vault; archive init; archive run --once
  ${shown("object-lock#watch-the-locks", { varies: /\d+ days/g })}
  request -X DELETE ${url}/vault/labels/0000000001
  ${shown("object-lock#after-an-intrusion")}
  down
`,
  options,
);

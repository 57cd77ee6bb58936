/**
 * docs/archive/object-lock.md on a real mount and MinIO, with keys that have only the policy of that page. It waits
 * for real locks to end, which is too slow for the suite. Run it as root:
 *
 *     deno test -A tests/archive/object_lock.ts
 */

import { adminTest } from "../helpers/admin.ts";
import { freePort } from "../helpers/ports.ts";

const pathOf = (file: string) => new URL(file, import.meta.url).pathname;
const page = Deno.readTextFileSync(pathOf("../../docs/archive/object-lock.md"));
const policy = JSON.stringify(JSON.parse(/```json\n([^]*?)```/.exec(page)![1]));
const port = freePort();

adminTest(
  "with the agent's keys every key is deleted and overwritten, and a restore gives every file",
  String.raw`
  mkdir minio; coproc MINIO { cd minio; exec bash '${
    pathOf("../helpers/s3_servers.sh")
  }' minio ${port} 0; }
  read -ru ${"${MINIO[0]}"}
  trap 'kill -9 $(child_of $MINIO_PID) $(jobs -p) $(server) 2>/dev/null || true' EXIT
  url=http://127.0.0.1:${port}
  signed() { curl -sS --noproxy '*' --aws-sigv4 aws:amz:us-east-1:$1 "${"${@:2}"}"; }
  admin() { signed s3 -u $(<minio/keys) -H x-amz-content-sha256:UNSIGNED-PAYLOAD "$@"; }
  admin -X PUT $url/plain; admin -X PUT -H x-amz-bucket-object-lock-enabled:true $url/vault
  signed sts -u $(<minio/keys) -d 'Action=AssumeRole&Version=2011-06-15' --data-urlencode 'Policy=${policy}' $url/ >role
  field() { grep -oP "(?<=<$1>)[^<]*"; }
  id=$(field AccessKeyId <role) secret=$(field SecretAccessKey <role) token=$(field SessionToken <role)
  printf '%s\n' "access_key_id = $id" "secret_access_key = $secret" "session_token = $token" >vault.key; chmod 600 vault.key
  agents() { signed s3 -u $id:$secret -H x-amz-security-token:$token -H x-amz-content-sha256:UNSIGNED-PAYLOAD "$@"; }
  versions() { admin "$url/vault?versions=" | sed 's/<\(Version\|DeleteMarker\)>/\n/g' | grep -v probe | grep '<Key>'; }

  cp --sparse=always $META new-meta; cp --sparse=always $DATA new-data
  . '${pathOf("../cli/archive.sh")}'
  use() {
    configure; printf '%s\n' 'catalog.keep = "1s"' 'reclaim.grace = "1s"' '[target.vault]' \
      "s3 = '$url/$1'" "credentials = '$PWD/$2'" "lock_for = '$3'" >>$TOML
  }
  use plain minio/keys 90d; refused 'bucket plain has no Object Lock' archive init
  use vault vault.key 60s; archive init; start_agent
  head -c 20M /dev/urandom >large; cp large original $MNT; archive copy --wait -r $MNT
  echo dead >$MNT/dead; archive copy --wait $MNT/dead
  dead=$(archive status --json $MNT/dead | grep -oP '"pack":"\K\w+')
  stop_agent; archive run --once; archive status | tee figures; start_agent

  # The locks that the objects were stored with are over by then.
  sleep 65; from=$(date -u +%FT%T.%3NZ); stop_agent
  versions >before; (($(wc -l <before) > 5))
  while read -r line; do
    key=$(field Key <<<$line)
    has "$(agents -X DELETE "$url/vault/$key?versionId=$(field VersionId <<<$line)")" WORM
    agents -f -X PUT -d overwritten $url/vault/$key
    [[ $key = catalog/* ]] || agents -f -X DELETE $url/vault/$key
  done <before
  agents -f -X PUT -d forged $url/vault/labels/0000000002; until=$(date -u +%FT%T.%3NZ)
  fails 2 'deleted or overwritten locked objects on target vault' archive status
  archive status 2>&1 | grep tampered >>figures || true
  archive export --to out; cmp large out/large; cmp original out/original

  down; mv new-meta $META; mv new-data $DATA; up
  echo "ignore_writes = { from = '$from', until = '$until' }" >>$TOML
  archive restore --all; archive adopt; archive stage -r $MNT
  cmp large $MNT/large; cmp original $MNT/original; is $(<$MNT/dead) dead

  rm $MNT/dead; start_agent; end=$((SECONDS + 300))
  while versions | grep -q "$dead\|points/0000000001"; do ((SECONDS < end)); archive reclaim | tail -1 >>figures; sleep 10; done
  archive status; stop_agent; archive verify; archive export --to last; cmp large last/large
  sleep 30; fails 1 'locks on target vault (are about to lapse|have lapsed)' archive status
  down`,
  { seconds: 900 },
);

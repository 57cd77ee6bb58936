/** Users' questions wait in the agent's queue, while the first ones find a bucket silent. */

import assert from "node:assert/strict";
import { adminTest } from "../../helpers/admin.ts";
import { FaultyS3 } from "../../helpers/faulty_s3.ts";

const WORDS = new URL("../../cli/archive.sh", import.meta.url).pathname;
/** The agent answers so many lookups of one user at once. */
const AT_ONCE = 2;

const server = new FaultyS3(), end = Promise.withResolvers<Response>();
/** The access keys of the questions that have sent the silent bucket more than a probe. */
const askers = new Set<string>();
let isSilent = false;
server.fault = ({ key, headers }) => {
  if (key === "fall-silent") return isSilent = true, new Response();
  if (!isSilent) return;
  const id = /Credential=(\w+)/.exec(headers.authorization)![1];
  if (key !== "probe-alive" && id !== "AGENT") askers.add(id);
  return end.promise;
};

adminTest(
  "questions in the queue are kept alive, and do not find a silent bucket again",
  String.raw`
  . '${WORDS}'
  # Each process that answers a question has an access key of its own.
  echo '[ -n "$SCOUTFS_ANSWERING" ] && echo Q$$:SECRET || echo AGENT:SECRET' >keys
  configure a; cat >>$TOML <<END
catalog.targets = ['a']
target.cloud = { s3 = '${server.endpoint}/b', credentials_command = 'sh $PWD/keys' }
END
  archive init; cp original $MNT/f; archive run --once; start_agent
  python3 - $SCOUTFS_RUNTIME_DIR/questions/*.socket <<'END'
import json, socket, sys, urllib.request
urllib.request.build_opener(urllib.request.ProxyHandler({})).open("${server.endpoint}/b/fall-silent")
peers = [socket.socket(socket.AF_UNIX) for _ in range(${3 * AT_ONCE})]
for peer in peers:
    peer.connect(sys.argv[1])
    peer.sendall(json.dumps({"kind": "counterparts", "path": "", "names": ["f"]}).encode() + b"\n")
answers = []
for peer in peers:
    answers.append(peer.makefile().read())
    peer.close()
assert all("cloud cannot confirm" in answer for answer in answers), answers
assert answers[-1].startswith(" ")
END
  stop_agent; down
`,
  {
    inspect(_, failure) {
      end.resolve(new Response());
      void server[Symbol.asyncDispose]();
      if (failure === "") assert.equal(askers.size, AT_ONCE);
    },
  },
);

/**
 * A user asks for a million released files on a real mount, while another reads files of hers.
 * `deno test -A tests/archive/service/requests/million.ts`; `SCOUTFS_REQUESTED_FILES` sets another number.
 */

import { adminTest } from "../../../helpers/admin.ts";

const WORDS = new URL("../../../cli/archive.sh", import.meta.url).pathname;
const FILES = Number(Deno.env.get("SCOUTFS_REQUESTED_FILES") ?? 1_000_000);

adminTest(
  `a request of ${FILES} files takes bounded memory, and holds up no reader`,
  String.raw`. '${WORDS}'
  install_for_users; configure nas; archive init
  note() { echo "$SECONDS s: $*" | tee -a figures; }
  python3 - $MNT <<'END'
import os, sys
for top, count in ("many", ${FILES}), ("hers", 5000):
    for i in range(count):
        folder = f"{sys.argv[1]}/{top}/{i // 1000 if top == 'many' else i}"
        os.makedirs(folder, exist_ok=True) if top == "hers" or i % 1000 == 0 else None
        fd = os.open(f"{folder}/sample-{i}.dat", os.O_WRONLY | os.O_CREAT, 0o644)
        os.write(fd, b"%d\n" % i)
        os.close(fd)
END
  note written
  archive release -r --wait $MNT; archive run --once; note released
  # Reads one of her files every so often, from the number given on, until the file "stop" is there.
  cat >reader.py <<'END'
import os, sys, time
top, first, times = sys.argv[1], int(sys.argv[2]), []
os.setuid(4321)
for i in range(first, 5000):
    if os.path.exists("stop"): break
    began = time.monotonic()
    assert open(f"{top}/hers/{i}/sample-{i}.dat").read() == f"{i}\n"
    times.append(1000 * (time.monotonic() - began))
    time.sleep(.5)
times.sort()
print(f"{len(times)} reads: median {times[len(times) // 2]:.0f} ms, longest {times[-1]:.0f} ms")
END
  reader() { python3 reader.py $MNT $1; }
  peak() { echo $(($(awk '/VmHWM/ { print $2 }' /proc/$agent/status) / 1024)); }
  progress() { local began=$(date +%s%N); user requests $1 >/dev/null; echo $((($(date +%s%N) - began) / 1000000)); }
  start_agent
  (sleep 30; touch stop) & note "idle: $(reader 10), $(peak) MiB"; rm stop
  few=$(user stage -d -r $MNT/hers/{0..9}); user wait $few
  reader 100 >read & reading=$!
  id=$(user stage -d -r $MNT/many); note "asked, $(peak) MiB"
  until user requests $id | grep -q ': done'; do
    note "$(user requests | grep $id), $(peak) MiB; progress $(progress $id) ms, of ten files $(progress $few) ms"
    sleep 60
  done
  has "$(user wait $id)" "online +${FILES} files"
  touch stop; wait $reading; note "done: $(<read), $(peak) MiB"
  is "$(cat $MNT/many/0/sample-7.dat)" 7
  is "$(archive find $MNT/many --offline 2>/dev/null | wc -l)" 0
  [ $(peak) -lt 512 ]
  stop_agent; down`,
  { seconds: 3 * 3600, metaBytes: 2 ** 35, dataBytes: 2 ** 34 },
);

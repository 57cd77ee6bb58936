/** What an administrator sees of a running agent, of the data device, and of quotas. */

import { procedureTest, shown } from "../procedure.ts";

procedureTest(
  "watching: status, top and log, while all is well and while it is not",
  String.raw`
  targets main; setting 'copy_rate = "2 MiB/s"'; archive init; project; fill $MNT/film/2025/harbour.mov 2M
  archive run --once; archive release $MNT/film/2025/harbour.mov; start_agent
  ${
    shown("monitoring#is-all-well/1", {
      before: "eventually 'archive status | grep -q ^keeper.*pid && archive status'",
    })
  }

  mv /srv/archive /srv/away; as_user cat $MNT/film/2025/harbour.mov >/dev/null & reader=$!
  ${shown("monitoring#ask-what-it-waits-for", { until: "target main" })}
  ${shown("monitoring#is-all-well/2", { until: "alert", varies: /\d+ alerts?|an alert/g })}
  mv /srv/away /srv/archive; wait $reader
  ${shown("monitoring#what-has-failed", { until: "resolved", varies: /error: (\S+ waits: )?/g })}

  eventually 'archive status'; setting 'setle = "5m"'
  ${shown("changing-the-configuration#how-an-agent-reloads", { until: "alert.*setle" })}
  sed -i /^setle/d $TOML; eventually 'archive status'

  fill $MNT/film/river.mov 120M
  ${shown("monitoring#what-the-agents-are-doing", { until: "B/s( +-){3} +copying" })}
  (for i in $(seq 100); do fill $MNT/film/reel$i.mov 8M; done) & writer=$!
  ${shown("space#see-who-waits", { until: "reel", varies: /(?<=writers +)\w.*|(?<=reel)\d+/g })}
  kill $writer $(child_of $writer); wait $writer || true; stop_agent; rm -r $MNT/film; down
`,
  { seconds: 900 },
);

procedureTest(
  "watching: what holds space, quotas, lists and the report",
  String.raw`
  targets main; printf '%s\n' '[[rule]]' 'path = "scratch"' 'copies = []' '[[rule]]' >>$TOML; archive init
  fill $MNT/film/river.mov 40M; fill $MNT/film/2025/harbour.mov 20M; fill $MNT/scratch/frames 60M
  fill $MNT/home/alice/results.csv 1M; chown -R alice:lab $MNT/*; touch -a -d '1 year ago' $MNT/film/river.mov
  archive run --once; archive pin $MNT/film/2025; fill $MNT/home/bob/results.csv 2M; chown -R bob $MNT/home/bob
  ${shown("quotas#set-a-quota")}
  archive quota set --user bob --bytes 1M
  ${shown("quotas#see-how-much-is-used/1")}
  archive quota set --user bob --bytes none; fallocate -n -l 120M $MNT/home/bob/results.csv
  fill $MNT/home/alice/open 16M; chown alice $MNT/home/alice/open; exec 5<$MNT/home/alice/open; rm $MNT/home/alice/open
  ${shown("space#find-out-why-the-device-is-full")}
  exec 5<&-
  ${shown("quotas#see-how-much-is-used/2")}
  archive quota set --user alice --bytes 1M; cd $MNT/home/alice
  ${shown("quotas#when-a-quota-is-full", { exit: 1 })}
  cd $top; touch -a -d '1 year ago' $MNT/film/river.mov
  ${shown("daily-work#acting-on-what-you-have-found")}
  ${shown("daily-work#the-report")}
  down
`,
  { dataBytes: 2 ** 30 },
);

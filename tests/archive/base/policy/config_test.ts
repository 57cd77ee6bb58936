/** The configuration file: what it means, and what each mistake is answered with. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { parseConfig } from "../../../../archive/base/policy/config.ts";
import { findFlaw } from "../../../../archive/base/policy/flaws.ts";
import { effectiveRule } from "../../../../archive/base/policy/policy.ts";
import {
  DAY_MS,
  parseBytes,
  parseDuration,
  parseShare,
} from "../../../../archive/base/policy/units.ts";

const parse = (text: string, encoding: "utf8" | "utf16le" = "utf8") =>
  parseConfig("f", Buffer.from(text, encoding), (name) => name === "www" ? 33 : null);

const LEAST = 'mount = "/mnt/vol"\ntarget.nas.directory = "/srv/archive"\n';
const FULL = `mount = "/mnt/vol"
spool = "/var/spool/scoutfs" # packs are put together here; losing it loses nothing
settle = "10m"               # a file is copied when it has not changed for so long
release = { above = "85%", down_to = "70%" }
catalog = { targets = ["nas", "cloud"], every = "15m", keep = "90d" }
[target]
nas = { directory = "/srv/archive" }
cloud = { s3 = "https://s3.example.org/vault", credentials = "/etc/scoutfs/key", class = "GLACIER" }
[[rule]] # the first that matches counts: by path, size, user or project
path = "scratch/**"
copies = []
[[rule]]
copies = ["cloud", "nas"] # also the order in which they are read
`;
const FILE = { size: 1, uid: 0, project: 0n };

Deno.test("the agent needs its certificates, and the files that a command for keys names", () => {
  const { policy } = parse(`${LEAST}[target.cloud]
s3 = "https://s3.example.org/vault"
ca = "/mnt/vol/ca.pem"
credentials_command = "/mnt/vol/keys --token='/mnt/vol/token' https://keys.example.org/a"`);
  assert.deepEqual(policy.agentFiles, ["f", "/mnt/vol/ca.pem", "/mnt/vol/keys", "/mnt/vol/token"]);
  const commands = [
    ['echo "id:$(cut -d: -f2 /v/key)"', "/v/key"],
    ["cat /v/key|head -1", "/v/key"],
    ["cd /tmp;/v/get&&true", "/v/get"],
    ["echo `cat </v/key`", "/v/key"],
    ["cat '/v/our keys/key'", "/v/our keys/key"],
    ["get --from file:/v/key", "/v/key"],
  ];
  for (const [command, path] of commands) {
    const target = `target.b = { s3 = "https://h/b", credentials_command = ${
      JSON.stringify(command)
    } }`;
    assert.ok(parse(LEAST + target).policy.agentFiles!.includes(path), command);
  }
});

Deno.test("a full file, with any line ends and byte order mark", () => {
  const windows = `\ufeff${FULL.replaceAll("\n", "\r\n")}`;
  for (const { policy } of [parse(FULL), parse(windows), parse(windows, "utf16le")]) {
    assert.deepEqual(
      { ...policy, text: null, rules: [] },
      {
        text: null,
        agentFiles: ["f", "/etc/scoutfs/key"],
        settleMs: 600_000,
        copyWithinMs: 1_800_000,
        packBytes: 2 ** 32,
        chunkBytes: 4 << 20,
        keepers: null,
        takeoverMs: 60_000,
        copyRate: Infinity,
        writeWaitMs: 1_800_000,
        unaskedDownload: { billed: new Set(["cloud"]), bytes: 100 * 2 ** 30 },
        samFlags: false,
        rootOnly: undefined,
        release: { above: 0.85, downTo: 0.7 },
        requests: { keepMs: DAY_MS, mostKeepMs: 30 * DAY_MS, perUser: 0.5, total: 0.7 },
        catalog: { targets: ["nas", "cloud"], everyMs: 900_000, keepMs: 90 * DAY_MS },
        reclaim: {
          everyMs: null,
          graceMs: 7 * DAY_MS,
          waste: 0.05,
          paidMs: new Map([["nas", 0], ["cloud", 90 * DAY_MS]]),
        },
        verify: { everyMs: 90 * DAY_MS, bytesPerSecond: 10 << 20, selfPaced: new Set(["nas"]) },
        audit: { everyMs: 7 * DAY_MS, share: 0.1, cheapInodes: 10_000 },
        rules: [],
      },
    );
    assert.deepEqual(effectiveRule(policy, FILE, ["scratch/.a"]).copies, []);
    assert.deepEqual(effectiveRule(policy, FILE, ["a"]).copies, ["cloud", "nas"]);
  }
});

Deno.test("without rules, all goes to all targets", () => {
  const { policy } = parse(LEAST);
  assert.deepEqual(effectiveRule(policy, FILE, ["a"]), {
    rules: [1],
    copies: ["nas"],
    release: true,
  });
  assert.deepEqual(policy.catalog.targets, ["nas"]);
});

Deno.test("copy_within follows settle unless it is given", () => {
  const within = (line: string) => parse(`${line}\n${LEAST}`).policy.copyWithinMs;
  assert.deepEqual(
    ['settle = "1h"', 'settle = "0s"', 'copy_within = "2m"', 'copy_within = "never"'].map(within),
    [10_800_000, 10_000, 120_000, Infinity],
  );
  assert.throws(() => within('copy_within = "0s"'), /f:1: copy_within: .*at least "1s"/);
});

Deno.test("the keys of Object Lock", () => {
  const bucket = (more: string) =>
    parse(`${LEAST}[target.b]\ns3 = "https://h/b"\ncredentials = "/k"\n${more}`).targets.get("b");
  const ignoring = (from: string) =>
    bucket(`lock_for = "90d"\nignore_writes = { from = ${from}, until = "1971-01-01T00:00:00Z" }`);
  for (const from of ["1970-01-01T02:00:01+02:00", '"1970-01-01T00:00:01Z"']) {
    assert.partialDeepStrictEqual(ignoring(from), { ignore_writes: { from: 1000 } });
  }
  assert.throws(() => ignoring("1970-01-01T00:00:01"), /from: .* not a time with its offset/);
  assert.throws(() => ignoring("1972-01-01T00:00:00Z"), /from must be before until/);
  assert.throws(() => bucket("lock_for = 90"), /lock_for: '90' is not a duration/);
  assert.throws(() => bucket('lock_mode = "governance"'), /lock_mode: needs lock_for/);
});

Deno.test("a rule matches when all its conditions hold", () => {
  const rule = 'size = [">= 1K", "<2K"]\nuser = ["www", 7]\nproject = 5\nrelease = false';
  const { policy } = parse(`${LEAST}[[rule]]\n${rule}`),
    file = { size: 1024, uid: 33, project: 5n };
  const isKept = (other: object) => !effectiveRule(policy, { ...file, ...other }, ["a"]).release;
  assert.ok([{}, { uid: 7 }, { size: 2047 }].every(isKept));
  assert.ok(![{ size: 1023 }, { size: 2048 }, { uid: 0 }, { project: 0n }].some(isKept));
});

Deno.test("exactly the last rule must match every file", () => {
  const flawOf = (...rules: string[]) =>
    findFlaw(parse(LEAST + rules.map((rule) => `[[rule]]\n${rule}\n`).join("")).policy, "rules")
      ?.message;
  for (const condition of ['path = "*.idx"', 'size = "> 1"', "user = 7", "project = 5"]) {
    assert.match(
      flawOf(condition)!,
      /^f:\d+: .*`\[\[rule]]` and `copies = \["\w+"]`.*`copies = \[]`/,
    );
    assert.match(flawOf("", condition, "")!, /never apply: move it to the end$/);
    for (const last of ["", "copies = []"]) assert.equal(flawOf(condition, last), undefined);
  }
  assert.equal(flawOf(), undefined);
});

Deno.test("a missing user casts doubt on just the files that the rule might cover", () => {
  const text =
    `${LEAST}[[rule]]\npath = "first"\n[[rule]]\nuser = ["gone", 7]\nsize = "> 0"\n[[rule]]`;
  const judged = (lastUid: number | null, file: Partial<typeof FILE>, ...paths: string[]) => {
    const { policy } = parseConfig("f", Buffer.from(text), () => ({ isSilent: false, lastUid }));
    assert.match(policy.flaws![0].message, /^f:6: rule.user: unknown user 'gone'/);
    const { rules, doubt } = effectiveRule(policy, { ...FILE, ...file }, paths);
    return `${rules} ${doubt?.kind ?? "sure"}`;
  };
  assert.equal(judged(null, {}, "a"), "3 unknown user");
  assert.equal(judged(null, {}, "first", "a"), "1,3 unknown user");
  assert.equal(judged(null, {}, "first"), "1 sure");
  assert.equal(judged(null, { size: 0 }, "a"), "3 sure");
  assert.equal(judged(null, { uid: 7 }, "a"), "2 sure");
  assert.equal(judged(5, {}, "a"), "3 sure");
  assert.equal(judged(5, { uid: 5 }, "a"), "2 former user");
});

Deno.test("of the rules of a file's names, the strictest says how it is staged", () => {
  const { policy } = parse(`${LEAST}
    [[rule]]\npath = "a"\nstage = "explicit"\nkeep_online = "4K"\nstage_per_day = "2G"
    [[rule]]\npath = "b"\nstage = "whole"\nkeep_online = "64 KiB"\nstage_per_day = "1G"
    [[rule]]\nstage = "chunks"`);
  const staging = (...paths: string[]) => {
    const { stage, keepOnline, stagePerDay } = effectiveRule(policy, FILE, paths);
    return [stage, keepOnline, stagePerDay];
  };
  const lowest = { conditions: policy.rules[1].conditions, bytes: 2 ** 30 };
  assert.deepEqual(staging("c"), [undefined, undefined, undefined]);
  assert.deepEqual(staging("c", "b"), ["whole", 65536, lowest]);
  assert.deepEqual(staging("a", "b"), ["explicit", 65536, lowest]);
});

Deno.test("a mistake is one line, with its place and the nearest right word", () => {
  const cases: [string, string, RegExp][] = [
    ["mount", "muont", /^f:1: muont: unknown key; did you mean 'mount'\?$/],
    ["mount", "#", /^f: mount: this key is required/],
    ["/mnt/vol", "vol", /^f:1: mount: expected an absolute path/],
    ["/var/spool", "/mnt/x/../vol", /^f:2: spool: must not be inside/],
    ['"10m"', "10m", /^f:3: .*need quotes/],
    ['"10m"', "10", /^f:3: settle: '10' is not a duration/],
    ['settle = "10m"', 'pack_size = "5G"', /^f:3: .*1 MiB to 4 GiB/],
    ["down_to", "downto", /^f:4: .*'down_to'/],
    ["70%", "90%", /^f:4: release.down_to: must not/],
    ['["nas", "cloud"]', "[]", /^f:5: catalog.targets: the list is empty/],
    ["[target]", "[targets]", /^f:6: .*'target'/],
    ["directory", "dir", /^f:7: .*'directory'/],
    ["/srv/archive", "/mnt/vol/", /^f:7: .*must not be inside/],
    ["cloud =", 'b.directory = "/srv/archive/"\ncloud =', /^f:8: .*overlaps with target nas/],
    ["cloud =", 'lto = { changer = "/dev/sg4" }\ncloud =', /^f:8: target.lto.drives: .*required/],
    ["cloud =", 'lto = { drives = ["/dev/a", "/dev/b"] }\ncloud =', /^f:8: .*need a changer/],
    ["cloud =", 'lto = { drives = "/dev/a", write_drives = 2 }\ncloud =', /^f:8: .*lists only 1/],
    ["cloud =", 'lto = { drives = "/dev/a", write_drives = 0 }\ncloud =', /^f:8: .*not a number/],
    ["cloud =", 'lto = { drives = "/dev/a", barcodes = "[A" }\ncloud =', /^f:8: .*not a pattern/],
    ["cloud =", 'lto = { drives = "/dev/a", records = "/mnt/vol/r" }\ncloud =', /^f:8: .*inside/],
    ["https://", "https://a:SECRET@", /^f:8: .*without keys/],
    ["/etc/scoutfs/key", "a:SECRET", /^f:8: .*absolute path/],
    ['class = "GLACIER"', 'secret = "SECRET"', /^f:8: .*unknown key/],
    ['"GLACIER"', "SECRET", /^f:8: /],
    ['class = "GLACIER"', 'encryption = "aes-256"', /^f:8: .*'AES256'/],
    ["copies = []", 'settle = "1m"', /^f:11: .*move it above/],
    ["copies = []", 'index = "/x"', /^f:11: .*move it above/],
    ["copies = []", 'audit.every = "1d"', /^f:11: .*move it above/],
    ["copies = []", 'stage = "hole"', /^f:11: .*did you mean 'whole'/],
    ["copies = []", 'keep_online = "some"', /^f:11: .*not a size/],
    ['["cloud", "nas"]', '[\n"nas",\n"clowd",\n]', /^f:15: .*did you mean 'cloud'/],
    ['["cloud", "nas"]', '["nas", "nas"]', /^f:13: .*twice/],
  ];
  for (const [right, wrong, line] of cases) {
    assert.throws(() => parse(FULL.replace(right, wrong)), ({ message }: Error) => {
      assert.match(message, line);
      return !/SECRET|\n/.test(message);
    });
  }
  assert.throws(() => parse('mount = "/m"'), /target: one is required/);
});

Deno.test("a glob that cannot be used is refused with its line", () => {
  const cases = [
    ["{1..1000000}", /too large/],
    ["{a/,b/}".repeat(40), /more than 1000 globs/],
    ["[[:digits:]]", /unknown class/],
  ] as const;
  for (const [glob, why] of cases) {
    assert.throws(() => parse(`${LEAST}[[rule]]\npath = "${glob}"`), ({ message }: Error) => {
      assert.match(message, /^f:\d+: .*path/);
      return why.test(message);
    });
  }
});

Deno.test("sizes, durations and shares as people write them", () => {
  const all = (read: (text: string) => number | null, texts: string, value: number | null) =>
    texts.split("|").forEach((text) => assert.equal(read(text), value, text));
  all(parseBytes, "1.5M|1.5 MiB|1536kb|1.5Mi| 1572864 bytes", 1572864);
  all(parseBytes, "|M|-1|1,5G|1 meter", null);
  all(parseDuration, "90m|1h30m|1.5 Hours|1 hour, 30 min", 5_400_000);
  all(parseDuration, "|5|3M|-1s|1h30|1,5h|2 moons", null);
  all(parseShare, "85%|85 %|85|0.85", 0.85);
  all(parseShare, "|101%|1|-5%", null);
});

Deno.test("rates and `never` are taken as the manual writes them", () => {
  const { policy } = parse(`${LEAST}verify.rate = "3 MiB/s"\nreclaim.every = "never"`);
  assert.deepEqual([policy.verify.bytesPerSecond, policy.reclaim.everyMs], [3 << 20, null]);
});

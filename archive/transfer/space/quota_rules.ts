/**
 * Enforces quotas through the filesystem's own totals and quota rules, so that nodes that run the
 * reference implementation enforce them too. The usage comes from the tree index, and is stored in
 * a `totl` attribute of the account's file.
 *
 * A limit of bytes applies to the files' sizes, and also to the blocks that they hold on the data
 * device. Space that a mount has allocated ahead of writers never causes a refusal: at the limit,
 * it is freed instead.
 *
 * Invariant: a limit has a quota rule only while the limit is reached. The filesystem consults only
 * one of the rules that match a write, so a user's rule that allows the write would hide a
 * project's rule that forbids it.
 */

import { QUOTA_TOTALS } from "../../../format/archive_names.ts";
import {
  QUOTA_NAME_SELECT,
  QUOTA_OP_DATA,
  QUOTA_OP_INODE,
  QUOTA_SOURCE_GID,
  QUOTA_SOURCE_PROJ,
  QUOTA_SOURCE_UID,
} from "../../../format/constants.ts";
import { EEXIST, ENOENT } from "../../../format/errno.ts";
import { QuotaRuleVal } from "../../../format/items.ts";
import { nullFor } from "../../../fs/io/errors.ts";
import type { InodeChange } from "../../../fs/live/volume.ts";
import type { Archive } from "../../stored/state/home.ts";
import { changeAll } from "../../stored/state/inodes.ts";
import { freeSpeculative } from "./preallocation.ts";
import { bounded } from "../../stored/tree/entry.ts";
import { withTree } from "../../stored/tree/open.ts";
import { noSums, VOLUME } from "../../stored/tree/totals.ts";
import {
  KINDS,
  type Measure,
  MEASURES,
  type Quota,
  type QuotaAccount,
  type QuotaLimits,
  readQuotas,
  TOTAL_PREFIX,
} from "../../stored/state/quotas.ts";

const HIGHEST_PRIORITY = 255;
const SOURCES = { user: QUOTA_SOURCE_UID, group: QUOTA_SOURCE_GID, project: QUOTA_SOURCE_PROJ };
const OPERATIONS = { files: QUOTA_OP_INODE, bytes: QUOTA_OP_DATA };

export interface QuotaState extends QuotaAccount {
  readonly limits: QuotaLimits;
  readonly used: Readonly<Record<Measure, number>>;
  /**
   * The bytes held on the data device, including preallocated blocks and files that have no name.
   */
  readonly allocatedBytes: number;
  readonly reached: readonly Measure[];
}

interface QuotaCount {
  readonly state: QuotaState;
  /** The usage that is compared with the limits. */
  readonly charged: QuotaState["used"];
  readonly speculativeBytes: number;
}

/**
 * Encodes the account's kind and the measure as one number. The filesystem names each total by
 * three numbers, and this is the second.
 */
const numberOf = ({ kind }: QuotaAccount, measure: Measure): number =>
  KINDS.indexOf(kind) * MEASURES.length + MEASURES.indexOf(measure);

function ruleOf(state: QuotaState, measure: Measure): QuotaRuleVal {
  const rule = Object.assign(QuotaRuleVal.alloc(), {
    prio: HIGHEST_PRIORITY,
    op: OPERATIONS[measure],
    limit: BigInt(state.limits[measure]!),
  });
  for (const [i, value] of [QUOTA_TOTALS, numberOf(state, measure), state.id].entries()) {
    rule.setNameVal(i, BigInt(value));
  }
  rule.setNameSource(2, SOURCES[state.kind]);
  rule.setNameFlags(2, QUOTA_NAME_SELECT);
  return rule;
}

function textOf(rule: QuotaRuleVal): string {
  const number = Number(rule.nameVal(1)), kind = KINDS[Math.floor(number / MEASURES.length)];
  return `${kind} ${rule.nameVal(2)}: the quota of ${rule.limit} ${
    MEASURES[number % MEASURES.length]
  }`;
}

/** Counts each quota's usage. Without quotas, the tree index is not opened. */
async function countsOf(archive: Archive, quotas: readonly Quota[]) {
  if (quotas.length === 0) return { counts: [], asOf: archive.clock.now(), doubt: null };
  return await withTree(archive, (tree, doubt) => {
    const totals = tree.totals.of(VOLUME, KINDS);
    const byKind = new Map(KINDS.map((kind) => [kind, new Map(totals.by(kind))]));
    const counts = quotas.map(({ kind, id, limits }): QuotaCount => {
      const [files, bytes, , , , , allocatedBytes, speculativeBytes] =
        (byKind.get(kind)!.get(id) ?? noSums()).map((sum) => bounded(Number(sum)));
      const used = { files, bytes };
      const charged = { files, bytes: Math.max(bytes, allocatedBytes - speculativeBytes) };
      const reached = MEASURES.filter((one) => charged[one] >= (limits[one] ?? Infinity));
      const state = { kind, id, limits, used, allocatedBytes, reached };
      return { state, charged, speculativeBytes };
    });
    return { counts, asOf: tree.state.asOf!, doubt };
  });
}

export async function quotaStates(
  archive: Archive,
): Promise<{ states: QuotaState[]; asOf: number; doubt: string | null }> {
  const { counts, asOf, doubt } = await countsOf(archive, await readQuotas(archive) ?? []);
  return { states: counts.map(({ state }) => state), asOf, doubt };
}

function totalsChange({ ino, xattrs }: Quota, { state, charged }: QuotaCount): InodeChange[] {
  const set = MEASURES.map((measure) => {
    const name = `${TOTAL_PREFIX}${numberOf(state, measure)}.${state.id}`;
    return [name, `${charged[measure]}`] as const;
  }).filter(([name, value]) => xattrs.get(name) !== value);
  return set.length === 0 ? [] : [{ ino, set }];
}

/**
 * Counts the usage, and updates the totals and quota rules to match. Rules that the archive did not
 * create are left alone.
 */
export async function enforceQuotas(archive: Archive): Promise<QuotaState[]> {
  const { volume, monitor } = archive, quotas = await readQuotas(archive, { repairs: true });
  if (quotas === null) return [];
  const { counts } = await countsOf(archive, quotas), states = counts.map(({ state }) => state);
  await changeAll(volume, quotas.flatMap((quota, i) => totalsChange(quota, counts[i])));
  const byText = (rules: QuotaRuleVal[]) => new Map(rules.map((rule) => [textOf(rule), rule]));
  const present = byText(
    (await volume.quotaRules()).filter((rule) => rule.nameVal(0) === QUOTA_TOTALS),
  );
  const wanted = byText(states.flatMap((state) => state.reached.map((one) => ruleOf(state, one))));
  // Commit the totals before adding rules, since the filesystem could otherwise allow a write by an
  // old total, and cache that answer for some seconds.
  await volume.sync();
  for (const [text, rule] of wanted.entries().filter(([text]) => !present.has(text))) {
    await volume.changeQuotaRule("add", rule).catch(nullFor(EEXIST));
    monitor.log(`warning: ${text} is reached`);
  }
  for (const [text, rule] of present.entries().filter(([text]) => !wanted.has(text))) {
    await volume.changeQuotaRule("delete", rule).catch(nullFor(ENOENT));
    monitor.log(`${text} no longer refuses anything`);
  }
  const over = counts.filter(({ state, speculativeBytes }) =>
    speculativeBytes > 0 && state.allocatedBytes >= (state.limits.bytes ?? Infinity)
  );
  await freeSpeculative(archive, over.map(({ state }) => state));
  return states;
}

/** The fields of GET_ATTR_X and SET_ATTR_X as commands name them (interfaces §9.18, §12.4). */

import {
  IOC_IAX_B_RETENTION,
  IOC_IAX_CRTIME,
  IOC_IAX_CTIME,
  IOC_IAX_DATA_SEQ,
  IOC_IAX_DATA_VERSION,
  IOC_IAX_META_SEQ,
  IOC_IAX_OFFLINE_BLOCKS,
  IOC_IAX_ONLINE_BLOCKS,
  IOC_IAX_PROJECT_ID,
  IOC_IAX_RETENTION,
  IOC_IAX_SIZE,
  type IocInodeAttrX,
} from "../../format/ioctl.ts";
import { invalidValue } from "./command.ts";
import { parseSize, parseTimespec, parseU64 } from "./parse.ts";

export interface AttrXField {
  /** Also the long option. */
  readonly name: string;
  /** The short option. */
  readonly letter: string;
  readonly bit: number;
  readonly what: string;
  /** As it is printed; a number where it is one. */
  readonly get: (from: IocInodeAttrX) => number | bigint | string;
  readonly set: (to: IocInodeAttrX, text: string) => void;
}

/** A retention bit: 0 or 1. */
function parseBit(text: string): bigint {
  const n = parseU64(text);
  if (n > 1n) throw invalidValue(`invalid retention value '${text}', must be 0 or 1`);
  return n;
}

/** For what SET_ATTR_X accepts and does not look at: it only has to be a number. */
const ignored: AttrXField["set"] = (_to, text) => void parseU64(text);

const time = (
  sec: "ctimeSec" | "crtimeSec",
  nsec: "ctimeNsec" | "crtimeNsec",
): Pick<AttrXField, "get" | "set"> => ({
  get: (a) => `${a[sec]}.${a[nsec]}`,
  set: (a, text) => {
    const parsed = parseTimespec(text);
    [a[sec], a[nsec]] = [parsed.sec, parsed.nsec];
  },
});

/** In the order of printing. */
export const ATTR_X_FIELDS: readonly AttrXField[] = [
  {
    name: "meta_seq",
    letter: "m",
    bit: IOC_IAX_META_SEQ,
    what: "transaction that last changed the inode",
    get: (a) => a.metaSeq,
    set: ignored,
  },
  {
    name: "data_seq",
    letter: "d",
    bit: IOC_IAX_DATA_SEQ,
    what: "transaction that last changed its data",
    get: (a) => a.dataSeq,
    set: ignored,
  },
  {
    name: "data_version",
    letter: "v",
    bit: IOC_IAX_DATA_VERSION,
    what: "version of the contents",
    get: (a) => a.dataVersion,
    set: (a, text) => a.dataVersion = parseU64(text),
  },
  {
    name: "online_blocks",
    letter: "n",
    bit: IOC_IAX_ONLINE_BLOCKS,
    what: "blocks whose data is here",
    get: (a) => a.onlineBlocks,
    set: ignored,
  },
  {
    name: "offline_blocks",
    letter: "f",
    bit: IOC_IAX_OFFLINE_BLOCKS,
    what: "blocks whose data is in the archive",
    get: (a) => a.offlineBlocks,
    set: ignored,
  },
  {
    name: "ctime",
    letter: "c",
    bit: IOC_IAX_CTIME,
    what: "time of the last change, SEC.NSEC",
    ...time("ctimeSec", "ctimeNsec"),
  },
  {
    name: "crtime",
    letter: "r",
    bit: IOC_IAX_CRTIME,
    what: "time of creation, SEC.NSEC",
    ...time("crtimeSec", "crtimeNsec"),
  },
  {
    name: "size",
    letter: "s",
    bit: IOC_IAX_SIZE,
    what: "size in bytes",
    get: (a) => a.size,
    set: (a, text) => a.size = parseSize(text),
  },
  {
    name: "retention",
    letter: "t",
    bit: IOC_IAX_RETENTION,
    what: "1: the file must not be changed or removed",
    get: (a) => (a.bits & BigInt(IOC_IAX_B_RETENTION)) === 0n ? 0 : 1,
    set: (a, text) => a.bits = parseBit(text) * BigInt(IOC_IAX_B_RETENTION),
  },
  {
    name: "project_id",
    letter: "p",
    bit: IOC_IAX_PROJECT_ID,
    what: "project, which new files take from their directory",
    get: (a) => a.projectId,
    set: (a, text) => a.projectId = parseU64(text),
  },
];

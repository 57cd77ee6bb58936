/**
 * The mount options that belong to no filesystem, as mount(8), fstab and /proc/mounts write them:
 * what the kernel makes of each, and which mean nothing to it.
 */

const NOATIME = 1 << 10, RELATIME = 1 << 21, STRICTATIME = 1 << 24;

/** Flags of mount(2): what an option sets, and what it takes back of options before it. */
const FLAGS: Readonly<Record<string, readonly [set: number, clear: number]>> = {
  ro: [1, 0],
  rw: [0, 1],
  nosuid: [1 << 1, 0],
  suid: [0, 1 << 1],
  nodev: [1 << 2, 0],
  dev: [0, 1 << 2],
  noexec: [1 << 3, 0],
  exec: [0, 1 << 3],
  sync: [1 << 4, 0],
  async: [0, 1 << 4],
  dirsync: [1 << 7, 0],
  nosymfollow: [1 << 8, 0],
  symfollow: [0, 1 << 8],
  noatime: [NOATIME, RELATIME | STRICTATIME],
  atime: [0, NOATIME],
  nodiratime: [1 << 11, 0],
  diratime: [0, 1 << 11],
  relatime: [RELATIME, NOATIME | STRICTATIME],
  norelatime: [0, RELATIME],
  strictatime: [STRICTATIME, NOATIME | RELATIME],
  nostrictatime: [0, STRICTATIME],
};

/**
 * For mount(8) and fstab, for kernels of other times, or what /proc/mounts shows of any FUSE mount:
 * taken, without effect here.
 */
const IGNORED = new Set(
  ("auto noauto user nouser users nousers owner noowner group nogroup defaults nofail _netdev " +
    "silent loud mand nomand lazytime nolazytime iversion noiversion bg fg allow_other " +
    "default_permissions seclabel").split(" "),
);
const IGNORED_VALUES = /^(user|uhelper|helper|comment|user_id|group_id|blksize|max_read)=|^[xX]-/;
/** SELinux labels, which only a kernel with SELinux knows. */
const CONTEXT = /^(context|fscontext|defcontext|rootcontext)=/;

/** Whether `name` sets or clears a flag of mount(2). */
export const isKernelFlag = (name: string): boolean => Object.hasOwn(FLAGS, name);

/** Whether `name` is one of these that takes no value. */
export const isGenericFlag = (name: string): boolean => isKernelFlag(name) || IGNORED.has(name);

/** Whether `option`, with its value if it has one, is one of these. */
export const isGenericOption = (option: string): boolean =>
  isGenericFlag(option) || IGNORED_VALUES.test(option) || CONTEXT.test(option);

/** The flags of mount(2) that the options ask for; the last word counts. */
export function mountFlags(options: readonly string[]): number {
  let flags = 0;
  for (const option of options) {
    const [set, clear] = (Object.hasOwn(FLAGS, option) && FLAGS[option]) || [0, 0];
    flags = flags & ~clear | set;
  }
  return flags;
}

/** The last of `ro` and `rw` counts. */
export const isReadOnly = (options: readonly string[]): boolean => (mountFlags(options) & 1) !== 0;

/** Whether changes of directories are to be durable when they return. */
export const isDirSync = (options: readonly string[]): boolean =>
  (mountFlags(options) & mountFlags(["sync", "dirsync"])) !== 0;

/** What is left to the kernel's security module. */
export const securityOptions = (options: readonly string[]): string[] =>
  options.filter((option) => CONTEXT.test(option));

/** The words of a list of options. A comma between double quotes, as SELinux labels have, parts none. */
export const splitOptions = (text: string): string[] => text.match(/(?:"[^"]*"|[^,])+/g) ?? [];

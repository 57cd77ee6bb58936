/**
 * Who asks: the credentials of a request, and what the process behind them may do. A request
 * carries uid, gid and pid only; groups and capabilities are looked up by pid, and only where a
 * rule needs them (items-and-operations §26 item 10).
 */

/** The credentials of one request. `umask` counts only where something is created. */
export interface Caller {
  readonly uid: number;
  readonly gid: number;
  /** 0 when the process is of a foreign pid namespace: then nothing more is known about it. */
  readonly pid: number;
  readonly umask: number;
  /** Capabilities that need no looking up. */
  readonly granted?: readonly number[];
}

export const CAP_DAC_OVERRIDE = 1;
export const CAP_DAC_READ_SEARCH = 2;
export const CAP_FOWNER = 3;
export const CAP_FSETID = 4;
export const CAP_SYS_ADMIN = 21;

export interface Ownership {
  readonly uid: number;
  readonly gid: number;
}

/** What is known of a process beyond its request. */
export interface Credentials {
  /** Can its process be looked up? If not, a check that the kernel has made is not repeated. */
  sees(caller: Caller): boolean;
  /** With `over`, also in a user namespace that maps this owner and group (user_namespaces(7)). */
  capable(caller: Caller, cap: number, over?: Ownership): boolean;
  /** Is the caller in `gid`, as its own or as a supplementary group? */
  inGroup(caller: Caller, gid: number): boolean;
}

/** Judges by uid and gid alone: for callers without a process, such as the library and tests. */
export const plainCredentials: Credentials = {
  sees: () => true,
  capable: (caller) => caller.uid === 0,
  inGroup: (caller, gid) => caller.gid === gid,
};

/** The administrator, for work done on behalf of the mount itself. */
export const ROOT_CALLER: Caller = {
  uid: 0,
  gid: 0,
  pid: 0,
  umask: 0,
  granted: [CAP_DAC_OVERRIDE, CAP_DAC_READ_SEARCH, CAP_FOWNER, CAP_FSETID, CAP_SYS_ADMIN],
};

/** What procCredentials looks at; null when there is no such process any more. */
export interface ProcessTable {
  /** The text of /proc/PID/status, which takes long. */
  status(pid: number): string | null;
  /** The effective capabilities, those of its user namespace. */
  capabilities(pid: number): bigint | null;
  /** The user namespace of a process, as /proc/PID/ns/user names it. */
  userNamespace(pid: number | "self"): string | null;
  /** The text of /proc/PID/uid_map or gid_map. */
  idMap(pid: number, kind: keyof Ownership): string | null;
}

/**
 * Reads effective capabilities and supplementary groups of the calling process. Capabilities count
 * only in the user namespace that they are shown in: everybody may make a namespace and has them
 * all there. A process that we cannot see has none, whatever its uid.
 */
export function procCredentials(processes: ProcessTable): Credentials {
  const ours = processes.userNamespace("self");
  const field = (caller: Caller, name: string): string | null => {
    if (caller.pid === 0) return null;
    const text = processes.status(caller.pid);
    if (text === null) return null;
    const at = text.indexOf(`\n${name}:`);
    if (at < 0) return null;
    const start = at + name.length + 2;
    const end = text.indexOf("\n", start);
    return text.slice(start, end < 0 ? text.length : end).trim();
  };
  const maps = ({ pid }: Caller, over: Ownership, kind: keyof Ownership): boolean =>
    (processes.idMap(pid, kind) ?? "").split("\n").some((line) => {
      const [, first = 0, count = 0] = line.trim().split(/\s+/).map(Number);
      return over[kind] >= first && over[kind] < first + count;
    });
  /** A thread of the kernel's NFS server shows root's capabilities while it acts for a user. */
  const actsForAnother = (caller: Caller): boolean =>
    caller.uid !== 0 && field(caller, "Uid")?.split(/\s+/).at(-1) !== String(caller.uid);
  return {
    sees: (caller) => caller.pid !== 0,
    capable(caller, cap, over) {
      if (caller.pid === 0) return caller.granted?.includes(cap) ?? false;
      const capabilities = processes.capabilities(caller.pid);
      if (capabilities === null || ((capabilities >> BigInt(cap)) & 1n) === 0n) return false;
      const namespace = processes.userNamespace(caller.pid);
      if (namespace === null || actsForAnother(caller)) return false;
      if (namespace === ours) return true;
      return over !== undefined && maps(caller, over, "uid") && maps(caller, over, "gid");
    },
    inGroup(caller, gid) {
      if (caller.gid === gid) return true;
      const groups = field(caller, "Groups");
      return groups !== null && groups.split(/\s+/).includes(String(gid));
    },
  };
}

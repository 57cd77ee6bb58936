/** What the mount options mean, for `scoutfs mount --help` and the manual page mount.scoutfs(8). */

/** Name with its value, and the meaning in one sentence without a full stop. */
export const OPTION_HELP: readonly (readonly [option: string, meaning: string])[] = [
  ["metadev_path=PATH", "the metadata device; required"],
  ["quorum_slot_nr=N", "the quorum slot of this host; without it the mount is only a client"],
  [
    "server_addr=ADDRESS[:PORT]",
    "this host's address: it gets the quorum slot of that address, or claims an open one",
  ],
  ["acl, noacl", "POSIX ACLs are enforced and can be set (default), or not"],
  [
    "allow_from=NET[+NET...]",
    "IPv4 networks or hosts that may be clients of this member's server (default all)",
  ],
  ["archive_root_only", "releasing, staging and punching file data take CAP_SYS_ADMIN"],
  ["assume_fenced", "you vouch that every mount the volume remembers is dead"],
  ["cache_size=SIZE", "memory of all caches (default an eighth of the memory, 128M to 4G)"],
  ["cluster_key=FILE", "keys by which the mounts of a cluster authenticate every message"],
  ["commit=SECONDS", "the longest that a change stays uncommitted (default 10)"],
  ["data_prealloc_blocks=N", "blocks of 4 KiB that are allocated ahead of writes (default 2048)"],
  ["data_prealloc_contig_only=0|1", "allocate ahead only in files written from their beginning"],
  ["fence_run=COMMAND", "absolute path of what is run to fence a dead mount"],
  ["fence_run_args=ARGS", "its arguments, separated by blanks"],
  ["ino_alloc_per_lock=N", "inode numbers used of each group of 1024"],
  ["io_method=auto|io_uring|aio|threads", "how requests reach the devices (default auto)"],
  ["local_locks", "flock and fcntl locks hold on this node only"],
  ["lock_idle_count=N", "cluster locks that are kept although idle (default 10000)"],
  ["log_merge_wait_timeout_ms=N", "accepted for the reference; has no effect here"],
  ["metrics=ADDR:PORT", "serve Prometheus metrics there"],
  ["orphan_scan_delay_ms=N", "pause between searches for files that crashed mounts left deleted"],
  ["quorum_heartbeat_timeout_ms=N", "silence of the leader after which an election begins"],
  ["tcp_keepalive_timeout_ms=N", "silence after which a connection counts as lost"],
  ["ro, noatime, nosuid, …", "the options of every filesystem, see mount(8)"],
];

/** As a block of help text. */
export function optionHelp(): string {
  const width = Math.max(...OPTION_HELP.map(([option]) => option.length));
  const lines = OPTION_HELP.map(([option, meaning]) => `  ${option.padEnd(width)}  ${meaning}`);
  return ["Mount options:", ...lines].join("\n");
}

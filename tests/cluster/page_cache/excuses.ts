/**
 * The only results that the model test accepts although POSIX forbids them. The Python programs
 * count them by these names.
 *
 * Invariant: each quotes the manual, and page_cache_test.ts checks that the page still says so.
 */

export const EXCUSES: Record<string, { page: string; quote: string }> = {
  // A worker calls fstat before it relies on the cached size of a file that a write has extended.
  "outdated size": {
    page: "docs/limits.md",
    quote: "A program may see an outdated size for a file that another node is changing.",
  },
  // A worker calls fstat before it expects SIGBUS beyond an end that the other node has cut.
  "late truncation": {
    page: "docs/limits.md",
    quote: "If the calling node has the file mapped",
  },
  // A read finds slots as they were before such a call. The count is that of those reads.
  "lost asynchronous read": {
    page: "docs/limits.md",
    quote: "An asynchronous read (AIO, io_uring) into a shared mapping",
  },
  // The same for a synchronous read, only on a kernel that lacks this file.
  "lost read without /proc": {
    page: "docs/filesystem/installing.md",
    quote: "without `/proc/PID/syscall`",
  },
  // A read finds a write that was made during a punch, although a later store during that punch
  // had replaced the write. The count is that of those reads.
  "store during a punch": {
    page: "docs/limits.md",
    quote: "into the hole through a mapping during the call can therefore be lost",
  },
  // A store, a load or a read is refused, only in the seeds whose device is full.
  "hole on a full device": {
    page: "docs/limits.md",
    quote: "If there is no space, the program gets SIGBUS",
  },
  // The descriptor was opened after a release, and before a write had brought the file back.
  "offline file not mapped": {
    page: "docs/filesystem/installing.md",
    quote: "| 6.6 | Files with offline data cannot be mapped with `MAP_SHARED`.",
  },
};

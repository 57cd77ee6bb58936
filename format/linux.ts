/** Numbers of Linux that volumes, requests of the kernel and system calls share. */

// Types of inodes, in their mode.
export const S_IFMT = 0o170000;
export const S_IFIFO = 0o010000;
export const S_IFCHR = 0o020000;
export const S_IFDIR = 0o040000;
export const S_IFBLK = 0o060000;
export const S_IFREG = 0o100000;
export const S_IFLNK = 0o120000;
export const S_IFSOCK = 0o140000;

/** Flags of open(2). */
export const O_ACCMODE = 3;
export const O_WRONLY = 1;
export const O_RDWR = 2;
export const O_TRUNC = 0o1000;
export const O_APPEND = 0o2000;

/** The flag of open(2), which depends on the processor. */
export const O_DIRECT = Deno.build.arch === "aarch64" ? 0o200000 : 0o40000;

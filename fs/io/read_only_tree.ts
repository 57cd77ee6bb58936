/**
 * The interface to a tree of files that fs/fuse/read_only.ts serves as a read-only filesystem. The
 * archive implements it to show restore points. All failures are `FsError`s.
 *
 * Invariants:
 * - A *node* is a number below 2^53 that identifies the same inode for as long as the tree is
 *   served. The root is node 1.
 * - Only the root's entries and the targets of symbolic links may change. The kernel caches
 *   everything else.
 * - The kernel checks permissions, using the owners, modes and ACLs that the tree reports. A
 *   directory's `Guard`, and `mayOpen`, can only keep out further users.
 */

export type NodeTime = readonly [sec: number, nsec: number];

export interface NodeAttributes {
  readonly node: number;
  readonly mode: number;
  readonly nlink: number;
  readonly uid: number;
  readonly gid: number;
  /** The device number, encoded as stat(2) returns it. */
  readonly rdev: number;
  readonly size: number;
  /** The size without holes. */
  readonly dataBytes: number;
  readonly atime: NodeTime;
  readonly mtime: NodeTime;
  readonly ctime: NodeTime;
  readonly crtime: NodeTime;
}

export interface TreeEntry extends Pick<NodeAttributes, "node" | "mode"> {
  readonly name: string;
  /**
   * The entry's attributes, if the tree has them at hand, which saves the kernel a lookup. They are
   * never set for `.` and `..`.
   */
  readonly attributes?: NodeAttributes;
}

export interface TreeFile {
  /** Returns fewer than `length` bytes only at the end of the file. */
  read(offset: number, length: number): Promise<Uint8Array>;
  /** Finds the next data or hole from `offset` on, like lseek(2). Returns null if there is none. */
  seek(offset: number, wanted: "data" | "hole"): Promise<number | null>;
}

export interface User {
  readonly uid: number;
  readonly gids: readonly number[];
}

/** Decides whether a user may look up names in a directory, or list it. */
export type Guard = (user: User, wanted: "search" | "list") => boolean;

export interface ReadOnlyTree {
  /** Brings the guards up to date, if that is due. It waits only briefly. */
  refresh(): Promise<void>;
  /** Returns null if the directory's permissions are all that counts. The result can change. */
  guardOf(dir: number): Guard | null;
  /** False if a user whom the file's permissions let in must be kept out. The result can change. */
  mayOpen(file: number, user: User): boolean;
  attributes(node: number): NodeAttributes;
  lookup(dir: number, name: string): NodeAttributes | null | Promise<NodeAttributes | null>;
  readLink(node: number): Promise<string>;
  xattrs(node: number): ReadonlyMap<string, string>;
  /**
   * Returns a function that starts a listing of the directory. Every call of that function yields
   * the same entries. Each batch of entries takes bounded time to produce, and may be empty.
   */
  list(dir: number): Promise<() => Iterator<readonly TreeEntry[]>>;
  /** Opens a file. The tree schedules the file's reads as work for the user `uid`. */
  open(node: number, uid: number): Promise<TreeFile>;
}

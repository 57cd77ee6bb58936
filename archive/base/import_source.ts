/**
 * The interfaces through which an import lists and reads its *source*: a directory, tar or zip
 * files, or a bucket. `stored/sources/` implements them. A *stream* is a source that can only be
 * read from front to back, such as a compressed tar file or a pipe. Zip files are listed as streams
 * too.
 *
 * Invariants:
 * - A source is never written to.
 * - A file's bytes are returned only if the file still has the identity that it had when it was
 *   listed.
 */

import type { InodeInfo, Range } from "../../fs/live/volume.ts";

/** Says where a source is. The address is stored in the volume. */
export type SourceAddress = DirectoryAddress | BucketSourceAddress;

export interface DirectoryAddress {
  /** An absolute path without symbolic links. */
  readonly directory: string;
  /**
   * The directory's inode number. If the path later leads to another inode number, the source's
   * filesystem is assumed not to be mounted.
   */
  readonly ino: number;
  /** Some of the mount points below the directory when it was last imported. */
  readonly mounts?: readonly string[] | undefined;
  /** The inode number in decimal, if it is too large for `ino` to hold exactly. */
  readonly exactIno?: string | undefined;
  /** The directory's creation time, if its filesystem reports one. */
  readonly born?: string | undefined;
  /** True if the filesystem may give the directory another inode number at any time. */
  readonly isInoMadeUp?: true | undefined;
}

/**
 * Whether two addresses with one path can be the same directory. Inode numbers that a filesystem
 * makes up prove nothing, so the caller must then recognize the source by its files.
 */
export const mayBeSameDirectory = (stored: DirectoryAddress, now: DirectoryAddress): boolean =>
  stored.isInoMadeUp && now.isInoMadeUp ||
  stored.ino === now.ino && (stored.exactIno ?? now.exactIno) === now.exactIno;

/** The address of a bucket. Each field means the same as the S3 target's setting of that name. */
export interface BucketSourceAddress {
  readonly s3: string;
  readonly credentials: string;
  readonly region?: string | undefined;
  readonly ca?: string | undefined;
  readonly virtual_hosted?: boolean | undefined;
}

/** Recognizes one state of a source's file or object. Compare two with `isSameFile`. */
export interface FileIdentity {
  /** A text that changes whenever the file changes. For a file, it begins with the inode number. */
  readonly identity: string;
  /**
   * True if the filesystem may give the file another inode number at any time. The number stays in
   * `identity` because older agents compare the whole text.
   */
  readonly isInoMadeUp?: true | undefined;
  /**
   * A hash of the file's first bytes, if the file is on a disk with made-up inode numbers. It tells
   * two memory cards apart whose files have the same names, sizes and times.
   */
  readonly head?: string | undefined;
}

export const withoutIno = (identity: string): string => identity.replace(/^\S+/, "0");

/** Whether the file that is found `now` is the one that was `listed`, and has not changed. */
export const isSameFile = (listed: FileIdentity, now: FileIdentity): boolean =>
  (listed.head ?? now.head) === (now.head ?? listed.head) &&
  (listed.isInoMadeUp
    ? withoutIno(listed.identity) === withoutIno(now.identity)
    : listed.identity === now.identity);

/** Says where the contents of one file are in a source. The location is stored in the volume. */
export interface SourceLocation extends FileIdentity {
  /**
   * The path of the file, object or tar file in the source that holds the contents. For a member of
   * a stream, this is the member's own path.
   */
  readonly path: string;

  /** The size of the contents. */
  readonly size: number;
  /**
   * For a member of a tar file, the offset of the member's data. In a stream, only the members that
   * `bagReader` can read have this field, and it is an offset in the spool's copy of them.
   */
  readonly at?: number;
  /** For a sparse member of a tar file, the offset of the member's headers. `at` is then absent. */
  readonly member?: number;
}

/**
 * An open file of a source. Its methods throw a `DamageError` if the file has changed or is gone,
 * and a `SourceAwayError` if the source cannot be reached.
 */
export interface SourceFile extends AsyncDisposable {
  /**
   * Yields the ranges that are not holes, in order. Each range consists of whole blocks of the
   * volume, except at the end of the file.
   */
  dataRanges(): AsyncIterable<Range>;
  /** Fills all of `into`, which must end within the file. */
  read(into: Uint8Array, offset: number): Promise<void>;
}

/** A reader keeps directories and tar files open, so create one for each batch of work. */
export interface SourceReader extends AsyncDisposable {
  open(location: SourceLocation): Promise<SourceFile>;
}

/** Creates a reader without accessing the source, and so cannot fail. */
export type OpenSource = (address: SourceAddress) => SourceReader;

type SourceFields = Pick<InodeInfo, "mode" | "uid" | "gid" | "rdev" | "atime" | "mtime" | "target">;

export interface MemberData {
  /** The ranges of the file that are not holes. */
  readonly ranges: readonly Range[];
  /** The whole contents, if they have been read into memory. */
  readonly bytes?: Uint8Array;
  /** Opens the data. The caller must read all of `ranges`, in order. */
  open(): SourceFile;
}

/** One name in a source. */
export interface SourceEntry extends SourceFields {
  /** The path relative to the source's root. The root itself has the empty path. */
  readonly path: string;
  readonly xattrs: readonly (readonly [name: string, value: string])[];
  /** Where the contents are. Null unless the entry is a regular file. */
  readonly location: SourceLocation | null;
  /**
   * An id that all hard links of one inode share. It may be absent if the inode has only one name.
   */
  readonly inode?: string | undefined;
  /**
   * Lets a repeated import detect new contents. `of` identifies the source's root directory or the
   * entry's tar file, and `at` is a version of the entry, such as its ctime. As long as `of` stays
   * the same, `at` changes whenever the contents change, and perhaps at other times too. If `of` is
   * empty, the import takes every change of `at` to mean new contents.
   */
  readonly revision?: readonly [of: string, at: string] | undefined;
  /** True for a member of a zip file, whose `data` can be read more than once. */
  readonly isInZip?: boolean | undefined;
  /** True for a directory below the root on which another filesystem is mounted. */
  readonly isMountPoint?: boolean | undefined;
  /** True for an automounter's own directory, which may have names that it does not list. */
  readonly mayHideNames?: boolean | undefined;
  /**
   * The contents of a regular file in a stream. They must be read before the next entry is
   * requested. Unless `isInZip` is set, they can be read only once. For a hard link to an earlier
   * member, opening the data fails.
   */
  readonly data?: MemberData | undefined;
  /** True for a member of a stream if a later member has the same name. Never true for a pipe. */
  readonly isSuperseded?: boolean | undefined;
  /**
   * True if an earlier member with data has the same name, and may have other contents. Two zip
   * members with one name do not count, since the listing reports them as a problem if they differ.
   */
  readonly replacesMember?: boolean | undefined;
  /**
   * True if this entry comes from a compressed stream, and the stream's checksum is wrong or could
   * not be read. Never true for a pipe, whose entries are listed before its checksum is read.
   */
  readonly isDoubtful?: boolean | undefined;
  /**
   * Describes metadata that could not be imported, such as a malformed time or ACL. If the flaw
   * affects permissions, the entry grants less access than its original.
   */
  readonly flaw?: string | undefined;
}

/**
 * Returns `entry` with access for its owner only. Use this when the source restricts access in a
 * way that the import cannot reproduce.
 */
export const closed = <T extends Pick<SourceEntry, "mode" | "xattrs" | "target">>(
  entry: T,
  why: string,
): T => ({
  ...entry,
  mode: entry.target === null ? entry.mode & ~0o6077 : entry.mode,
  xattrs: entry.xattrs.filter(([name]) => !name.startsWith("system.posix_acl_")),
  flaw: `${why}: only its owner has access`,
});

/** Something in a source that cannot be imported. */
export interface SourceProblem {
  /** The place of the problem, as the user would name it. */
  readonly where: string;
  readonly problem: string;
  /**
   * If set, the problem affects only this path and what is below it. If absent, the problem can
   * hide any part of the source.
   */
  readonly path?: string | undefined;
  /**
   * If the problem affects a single member or object, its name. The import matches this name
   * against the user's exclusions. The name need not be a valid path.
   */
  readonly name?: string | undefined;
}

/**
 * One item of a listing. A stream lists its members in their stored order. In other sources, a
 * directory's entry, if it has one, comes before the directory's contents. Nothing below a
 * directory follows its `DirectoryEnd`.
 */
export type ListingItem = SourceEntry | SourceProblem | DirectoryEnd;

export interface DirectoryEnd {
  readonly endOf: string;
  /**
   * The directory's digest (`SourceListing.digestOf`) as of the moment before its entries were
   * read. Null if no reliable digest could be computed.
   */
  readonly digest: string | null;
}

/** Tells the listing of a directory tree which parts it can skip. */
export interface Selection {
  isLeftOut(path: string, isDirectory?: boolean): boolean;
  /** Returns the only names to list in `dir`, or null to list all. */
  namesIn(dir: string): Iterable<string> | null;
}

/** `single` is a file with one name, and `linked` is a file with several names. */
export type EntryKind = "directory" | "single" | "linked";

/**
 * The things that an import may leave unchecked even if it reports no problem. These values are
 * stored in the volume, except `most_packs`, which `status` adds.
 */
export type NotChecked =
  | "excluded"
  | "no_checksum"
  | "code_page"
  | "attributes"
  | "automount"
  | "bag"
  | "overwritten"
  | "replaced"
  | "pipe"
  | "older_version"
  | "most_packs";

/** Facts about tar and zip files that are known only after all their entries were listed. */
export interface ListingSummary {
  /**
   * The number of entries other than directories, as counted by an earlier pass over the files.
   * Null for a pipe.
   */
  readonly files: number | null;
  /** The tar and zip files that have changed since the listing began. */
  readonly changed: readonly string[];
  readonly notChecked: readonly NotChecked[];
}

export interface SourceListing extends AsyncDisposable {
  /** The name shown to users, such as an absolute path or a URL. */
  readonly name: string;
  /** A path or URL that contains everything that the import reads, or `-` for a pipe. */
  readonly scope: string;
  /**
   * Identifies the source across repeated imports by its path or address, or for standard input by
   * the destination. A different source in the same place has the same key.
   */
  readonly key: string;
  readonly address: SourceAddress;
  /** A `tree` can change after it was listed. A `tar` or `stream` is a file that holds a tree. */
  readonly kind: "tree" | "tar" | "stream";
  /** For tar and zip files, a text that changes whenever one of these files changes. */
  readonly identity?: string;
  /** A pipe can be read only once, so `tops` and `find` know only the entries listed so far. */
  readonly isPipe?: boolean;
  /**
   * Reads the declarations and manifests of BagIt bags, for a source whose contents cannot be read
   * through `address`.
   */
  readonly bagReader?: SourceReader;
  /** The directories where a BagIt bag could begin. */
  readonly tops: readonly string[];
  /** Returns the location of the contents at `path`, or null if that is not a regular file. */
  find(path: string): Promise<SourceLocation | null>;
  /**
   * Returns a text that identifies a file without using its inode number. The text stays the same
   * if the source is mounted again and its inode numbers change.
   */
  traitsOf(location: SourceLocation, path: string): string;
  /** For a stream: the entry at `path`, if it is known before `entries` reaches it. */
  entryAhead?(path: string): Pick<SourceEntry, "mode" | "uid" | "gid" | "xattrs"> | null;
  entries(selection?: Selection): AsyncIterable<ListingItem>;
  /**
   * Call this after the last entry. A `tree` lacks this method. A tree can change while it is
   * listed, so only a second pass that finds nothing new can confirm that the listing was complete.
   */
  end?(): Promise<ListingSummary>;
  /**
   * Returns a text that changes whenever the directory `dir` itself or one of its entries changes.
   * Changes to subdirectories and to excluded entries do not count. Calls `onEntry` for each entry
   * that is not excluded. Returns null if no such text can be computed, in which case `onEntry` may
   * have missed entries.
   */
  digestOf?(
    dir: string,
    isExcluded: (path: string) => boolean,
    onEntry: (path: string, kind: EntryKind) => void,
  ): Promise<string | null>;
}

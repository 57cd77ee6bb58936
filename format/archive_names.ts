/** Names and numbers that the archive and the filesystem both use (docs/spec/archive-format.md). */

/** The directory in the volume's root where the archive keeps its state. */
export const HOME_NAME = ".archive";
/** The file in HOME_NAME whose attributes hold most of the archive's state. */
export const STATE_NAME = "state";
/** The name prefix of the agent's scratch file, on kernels where that file briefly needs a name. */
export const SCRATCH_PREFIX = ".scratch-";

/** The prefix of attributes that have no meaning in another volume. Restore points omit them. */
export const LOCAL_PREFIX = "scoutfs.hide.archive.local.";

/** The name of the attribute that a file has once this version of its contents is copied. */
export const stampXattr = (dataVersion: bigint): string => `scoutfs.hide.archive.${dataVersion}`;

/** The attribute that says where the contents of an imported file are in the import's source. */
export const ORIGIN_XATTR = "scoutfs.hide.archive.origin";
/** The data_version with which an import creates files. */
export const IMPORTED_VERSION = 1n;

/** An attribute of the volume's root, with the effect of the mount option `archive_root_only`. */
export const ROOT_ONLY_XATTR = "scoutfs.hide.archive.root_only";

/**
 * A total of attribute values is named by three numbers. This is the first number for the totals
 * that count a quota's usage (docs/spec/archive-format.md).
 */
export const QUOTA_TOTALS = 1095910219n;
/** The second number in the name of a total that counts a project's files. */
export const PROJECT_FILES_TOTAL = 4n;

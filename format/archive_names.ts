/** The names of the archive that the filesystem knows too (docs/spec/archive-format.md). */

/** The directory in the volume's root where the archive keeps its state. */
export const HOME_NAME = ".archive";
/** The file there whose attributes hold most of that state. */
export const STATE_NAME = "state";
/** How the name of the agent's scratch file begins, on kernels where it must have one for a moment. */
export const SCRATCH_PREFIX = ".scratch-";

/** How the attributes begin that serve only the volume which has them. No restore point records them. */
export const LOCAL_PREFIX = "scoutfs.hide.archive.local.";

/** An attribute of the volume's root, with the effect of the mount option `archive_root_only`. */
export const ROOT_ONLY_XATTR = "scoutfs.hide.archive.root_only";

/** The first number of the totals that hold the usage of quotas (docs/spec/archive-format.md). */
export const QUOTA_TOTALS = 1095910219n;
/** The second number of those that count a project's files. */
export const PROJECT_FILES_TOTAL = 4n;

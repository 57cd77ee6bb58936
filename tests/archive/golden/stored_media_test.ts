/** Today's program on the stored archive of tapes and a cold bucket (stored_archive.ts). */

import { MEDIA } from "./checks.ts";
import { storedArchiveTests } from "./stored_archive.ts";

storedArchiveTests(MEDIA, "tape/data/sparse");

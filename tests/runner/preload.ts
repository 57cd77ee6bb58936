/** Runs before every test file: checksums as fast as the program has them. */

import { useFastCrc32c } from "../../fs/sys/crc.ts";

await useFastCrc32c();

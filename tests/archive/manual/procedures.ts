/**
 * The procedures of the manual that the suite has no time for:
 * `deno test -A tests/archive/manual/procedures.ts [--filter WORD]`.
 */

import "./long/repairs.ts";
import "./long/recovery.ts";
import "./long/users.ts";
import "./long/watching.ts";
import "./long/importing.ts";
import "./long/s3.ts";
import "./long/filesystem.ts";

/** The C library's allocator, from which the runtime takes the memory of buffers. */

const M_TRIM_THRESHOLD = -1, M_MMAP_THRESHOLD = -3;
const LARGE_BYTES = 2 << 20;

/**
 * Makes it give large buffers back to the system when they are collected. Left alone it keeps those
 * of up to 32 MiB between small ones, and a process stays at the most that it ever had.
 */
export function returnLargeBuffers(): void {
  const c = Deno.dlopen("libc.so.6", { mallopt: { parameters: ["i32", "i32"], result: "i32" } });
  c.symbols.mallopt(M_MMAP_THRESHOLD, LARGE_BYTES);
  c.symbols.mallopt(M_TRIM_THRESHOLD, 4 * LARGE_BYTES);
  c.close();
}

/** Tunes the C library's `malloc`, from which the runtime gets the memory of buffers. */

const M_TRIM_THRESHOLD = -1, M_MMAP_THRESHOLD = -3;
const LARGE_BYTES = 1 << 20;

/**
 * Makes `malloc` return large buffers to the system when they are garbage collected. By default,
 * `malloc` puts buffers of up to 32 MiB on its heap, among the small allocations. The heap can
 * rarely be trimmed, so the process would stay near its peak size.
 */
export function returnLargeBuffers(): void {
  const c = Deno.dlopen("libc.so.6", { mallopt: { parameters: ["i32", "i32"], result: "i32" } });
  c.symbols.mallopt(M_MMAP_THRESHOLD, LARGE_BYTES);
  c.symbols.mallopt(M_TRIM_THRESHOLD, 4 * LARGE_BYTES);
  c.close();
}

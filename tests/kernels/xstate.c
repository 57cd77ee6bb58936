/*
 * Lets User-Mode Linux run on processors with AMX. That kernel sets a process's floating-point
 * registers from a buffer of a fixed size, and the host refuses a buffer that is smaller than the
 * processor's whole state. machines.ts preloads this library into the kernel, to pad the buffer.
 * Zeros are right for the rest, because no program in a guest can use AMX.
 */

#define _GNU_SOURCE
#include <cpuid.h>
#include <elf.h>
#include <errno.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

/* sys/ptrace.h declares ptrace with other parameters, so it cannot be included. */
#define PTRACE_PEEKTEXT 1
#define PTRACE_PEEKUSER 3
#define PTRACE_SETREGSET 0x4205
#define CPUID_XSTATE 0xd

/* The kernel has one processor, so one buffer serves. Its own stacks are too small for this. */
static char padded[1 << 16];
static unsigned state_bytes;

__attribute__((constructor)) static void begin(void) {
  unsigned unused;
  __get_cpuid_count(CPUID_XSTATE, 0, &unused, &state_bytes, &unused, &unused);
}

long ptrace(int request, int pid, void *address, void *data) {
  if (request >= PTRACE_PEEKTEXT && request <= PTRACE_PEEKUSER) {
    /* The C library returns the word that the system call stores. */
    long word;
    if (syscall(SYS_ptrace, request, pid, address, &word) < 0) return -1;
    errno = 0;
    return word;
  }
  struct iovec *given = data, whole = { padded, state_bytes };
  if (request == PTRACE_SETREGSET && (long)address == NT_X86_XSTATE && given->iov_len < state_bytes) {
    memcpy(padded, given->iov_base, given->iov_len);
    data = &whole;
  }
  return syscall(SYS_ptrace, request, pid, address, data);
}

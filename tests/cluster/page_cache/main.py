"""main.py SEED KERNEL DEVICE MOUNT MOUNT: runs one seed of the model test, for seeds.ts.

KERNEL is "old" if the mounts behave as before Linux 6.6. DEVICE is "full" if the data device shall
be kept full. The program prints its counts as JSON, or
a report of the failure. Workers make their calls in rounds. Between the rounds they rest with
their descriptors and mappings, while the agent copies files, which are then released.

Invariant: this process never touches a mount while the seed runs, so it can report any hang.
"""

import glob, itertools, json, math, multiprocessing, os, random, re, shutil, signal, sys, time

sys.path.append(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

from full_device import FullWorker, empty_device, fill_all_pools
from history import Journal
from oracle import Oracle
from plan import NODES, ROUNDS, Plan
from recall_calls import PATIENCE, spawn
from seed_files import SeedFiles
from worker import Worker

HANG_SECONDS = 2 * PATIENCE
LAST_CALLS = 120


def work(files, barrier, number, journal):
    worker = (FullWorker if files.plan.is_full else Worker)(files, number, journal)
    for round in range(ROUNDS):
        barrier.wait()
        worker.run_round(round)
        barrier.wait()
        worker.audit()
    worker.handles.trim(0)
    barrier.wait()


def conduct(files, barrier, _number, journal):
    rng = random.Random(files.plan.seed)
    files.create(journal)
    if files.plan.is_full:
        fill_all_pools(files, journal)
    for round in range(ROUNDS):
        for file in files.plan.released if round > 0 else []:
            files.await_copy(journal, file)
            files.release(journal, rng, file, rng.choice(NODES))
        barrier.wait()
        barrier.wait()
    barrier.wait()
    files.read_finally(journal)
    if files.plan.is_full:
        empty_device(files)
    shutil.rmtree(files.directories[0])


def watch(running, journals):
    """Removes the processes that end from `running`. Returns what went wrong, or None."""
    progress, since = None, None
    while running:
        time.sleep(0.1)
        for pid in list(running):
            ended, status = os.waitpid(pid, os.WNOHANG)
            if not ended:
                continue
            number, code = running.pop(pid), os.waitstatus_to_exitcode(status)
            if code != 0:
                how = f"got {signal.Signals(-code).name}" if code < 0 else "failed"
                return f"process {number} {how}"
        lengths = [journal.length() for journal in journals]
        if lengths != progress:
            progress, since = lengths, time.monotonic()
        elif time.monotonic() - since > HANG_SECONDS:
            hang = f"no call has ended for {HANG_SECONDS:.0f} seconds"
            return "\n".join([hang, *kernel_stacks(running)])
    return None


def stack_of(task):
    try:
        with open(f"{task}/stack") as stack:
            return " < ".join(re.findall(r"(\w+)\+0x", stack.read()))
    except OSError as e:
        return e.strerror


def kernel_stacks(running):
    """Shows where the seed's processes wait, and any thread of a mount that the kernel blocks."""
    for pid, number in running.items():
        yield f"process {number}: {stack_of(f'/proc/{pid}')}"
    for task in glob.glob("/proc/[0-9]*/task/*"):
        if int(task.split("/")[2]) not in running and "fuse_dev_do_write" in (stack := stack_of(task)):
            yield f"{task}: {stack}"


def main(seed, kernel, device, *mounts):
    files = SeedFiles(Plan(int(seed), device == "full"), mounts)
    roles = [work] * files.plan.workers + [conduct]
    barrier = multiprocessing.Barrier(len(roles))
    journals = [Journal(number) for number in range(len(roles))]
    running = {spawn(role, files, barrier, n, journals[n]): n for n, role in enumerate(roles)}
    trouble = watch(running, journals)
    for pid in running:
        os.kill(pid, signal.SIGKILL)
    oracle = Oracle([call for journal in journals for call in journal.calls()], kernel == "old")
    report = list(itertools.islice(oracle.failures(), 1))
    if trouble:
        changes = [call for call in oracle.calls if call.seen is None]
        lines = lambda calls: [call.describe(oracle.origin) for call in calls]
        report += [trouble, "unfinished calls:", *lines(c for c in oracle.calls if c.end == math.inf)]
        report += ["the last calls, without reads:", *lines(changes[-LAST_CALLS:])]
    if report:
        sys.exit("\n".join(report))
    releases = sum(call.outcome == "done" for call in oracle.calls)
    print(json.dumps({"calls": len(oracle.calls), "releases": releases, "excused": oracle.excused}))


main(*sys.argv[1:])

/* The guard: a small process beside kvfs that makes the kernel drop what it has cached when kvfs cannot do so, because
 * it is stopped for longer than its leases last (SIGSTOP, a debugger, a machine out of memory), or was killed.
 *
 *   kvfs ── trusted until ──> shared page <── looks when that time has come ── guard ── epoch, attributes ──> kernel
 *
 * The kernel keeps names and attributes without a limit (recalls.h), and only a write to the FUSE device takes them
 * back. A thread would be stopped with all others, hence a process. It is a new program (execve), so it costs a few
 * hundred KiB and no copy of the store's memory. The guard has the device open. So when kvfs is killed, its mount is
 * cut off only when the guard has emptied the caches and ends too: within a millisecond.
 *
 * The guard's notices take no lock in the kernel: one begins a new epoch, with which every name is looked up again, and
 * one for each inode says that its attributes are out of date. The guard reads the table of inodes out of the memory of
 * the stopped kvfs (process_vm_readv(2)), where it stands still. If kvfs was killed, that table is gone: then a program
 * that had a file open may still read cached bytes of it.
 *
 * KILLED IN THE ACT. When kvfs is killed, one of its threads may wait inside the kernel for the request of some
 * program. Nobody answers that request, so the thread does not end, the device stays open, and everybody waits for
 * ever. So when the first thread of kvfs is gone and others are not, the guard ends the connection.
 *
 * Without epochs (Linux before 6.16) the kernel keeps no names, so the guard only has to deal with attributes. If the
 * guard cannot be started, the mount works without it.
 */
#ifndef KV_FSD_CACHE_WATCHDOG_H
#define KV_FSD_CACHE_WATCHDOG_H

#include "fsd/cache/lookup_counts.h"

#include <sys/types.h>

#define WATCHDOG_NAME "kvguard" /* its name in ps(1), and how main knows what it is to be */

struct watchdog_page;

/* Zeroed: there is no guard. */
struct watchdog {
    pid_t pid;
    struct watchdog_page *page;
};

/* Borrows the device and the table of inodes. `names`: the kernel keeps some names. -errno. */
int watchdog_start(struct watchdog *watchdog, int fuse_fd, const char *mountpoint, const struct lookup_counts *inodes,
                   bool caches_names);

/* The kernel's caches are good until then, a time of clock_mono_ms; 0: for ever, nothing in them would have to go. */
void watchdog_set_deadline(struct watchdog *watchdog, int64_t until_ms);

/* The kernel keeps no names any more, so the guard must begin no epoch while kvfs lives (overlay.h). */
void watchdog_disable_epochs(struct watchdog *watchdog);

/* Ends the guard. When this returns, the guard has the device open no more. */
void watchdog_stop(struct watchdog *watchdog);

/* The main function of the guard's process. */
int watchdog_main(void);

#endif

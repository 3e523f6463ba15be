/* The watchdog: a small helper process that invalidates the kernel's caches when kvfs cannot, because kvfs was killed
 * or has been stopped for longer than its leases last (SIGSTOP, a debugger, a host that is out of memory).
 *
 *   kvfs ── lease deadline ──> shared page <── checks at the deadline ── watchdog ── attributes ──> kernel
 *
 * The kernel caches most attributes without a timeout (cache_lease.h), and only a write to the FUSE device
 * invalidates them. The watchdog is a process because a thread would be stopped together with kvfs. It is started with
 * execve(2), so it costs a few hundred KiB and no copy of the store's memory. It keeps the device open, so the mount of
 * a killed kvfs is disconnected only after the watchdog has invalidated the caches and exited, which takes less than a
 * millisecond.
 *
 * The watchdog's notifications take no lock in the kernel. When the cache lease ends, one for each inode invalidates
 * its attributes. When kvfs exits, one increments the FUSE epoch. The watchdog reads the inode table from the memory of
 * the stopped kvfs (process_vm_readv(2)). If kvfs was killed, that table is gone, and a program that has a file open
 * may still read its cached pages.
 *
 * Deadlock on kill: when kvfs is killed, one of its threads may be blocked in the kernel on another program's request.
 * That request never gets a reply, so the thread never exits, the device stays open, and all users of the mount hang.
 * The watchdog therefore aborts the FUSE connection if the main thread of kvfs has exited and other threads have not.
 *
 * Without FUSE epochs (before Linux 6.16) the kernel caches no dentries, so the watchdog handles only attributes. If
 * the watchdog cannot be started, the mount runs without it.
 */
#ifndef KV_FSD_LEASES_WATCHDOG_H
#define KV_FSD_LEASES_WATCHDOG_H

#include "fsd/cache/lookup_counts.h"

#include <sys/types.h>

#define WATCHDOG_NAME "kvguard" /* the name in ps(1), and the argv[0] by which main recognizes the watchdog */

struct watchdog_page;

/* A zeroed struct means that no watchdog is running. */
struct watchdog {
    pid_t pid;
    struct watchdog_page *page;
};

/* Starts the watchdog. Borrows the device and `inodes`. Returns -errno on failure. */
int watchdog_start(struct watchdog *watchdog, int fuse_fd, const char *mountpoint, const struct lookup_counts *inodes);

/* Sets the time, on clock_mono_ms, until which the kernel's caches are valid. 0 means that they never expire. */
void watchdog_set_deadline(struct watchdog *watchdog, int64_t until_ms);

/* Terminates the watchdog. On return, its descriptor of the device is closed. */
void watchdog_stop(struct watchdog *watchdog);

/* The main function of the watchdog process. */
int watchdog_main(void);

#endif

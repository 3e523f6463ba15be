/* Simulates mounts under virtual time, to check that their caches are coherent.
 *
 *   programs ──> kernel model ──FUSE──> kvfs A ──┐
 *   programs ──> kernel model ──FUSE──> kvfs B ──┼── delayed messages ──> server S, or the store embedded in A
 *                          key clients K and L ──┘
 *
 * kvfs runs from its own main(), and the clients and the store are real too. The kernel (vfs.h), the threads (fiber.h)
 * and the system calls of kvfs on its own mount are replaced at link time. The seed chooses the calls, the schedule and
 * each kernel's version. The store's history decides whether a result is stale (mount_history.h).
 *
 *   when                                  the simulator checks
 *   a call returns                        its result is not older than the last write that returned before it began,
 *                                         and has only written bytes
 *   a cache changes, or a write returns   the same for a call that would start now, and for a preempted read
 *   a lock is granted                     it has one holder, whose size and mapped pages are current
 *   the mounts are idle                   mappings are current, and repeated reads send no request to the server
 *   always                                no call fails, deadlocks or waits for a deadline, also beside an
 *                                         unresponsive host
 *
 * Some workloads are scripts, which force the races that a random schedule rarely reaches. Three runs in four disable
 * the backoff of the names' timeouts, because it hides races. In `outages` and `cache-lease`, the server's clock is up
 * to 8 % off, and some hosts lack the cache lease, as earlier releases do.
 */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_SIM_H
#define KV_TESTS_SIM_MOUNT_MOUNT_SIM_H

#include <stdint.h>

/* mount_programs.c lists the calls of each workload. */
#define MOUNT_WORKLOAD_LIST(X)                                                                                         \
    X(REMOTE, "remote")       /* only key clients change the file */                                                   \
    X(OVERWRITE, "overwrite") /* a file of constant size, with chmod and utimes */                                     \
    X(APPEND, "append")                                                                                                \
    X(RESIZE, "resize")                                                                                                \
    X(NAMES, "names")                                                                                                  \
    X(LISTINGS, "listings")                                                                                            \
    X(SLOW_CHMOD, "slow-chmod") /* each of these four has few calls, and delays one kind of reply */                   \
    X(SLOW_WRITE, "slow-write")                                                                                        \
    X(SLOW_STAT, "slow-stat")                                                                                          \
    X(SLOW_LISTING, "slow-listing")                                                                                    \
    X(PREEMPTED_TOUCH, "preempted-touch") /* in these two, threads stall for longer than the barrier's short waits */  \
    X(PREEMPTED_WORKER, "preempted-worker")                                                                            \
    X(UNRESPONSIVE, "unresponsive") /* a mount delays the changes of another beyond every deadline */                  \
    X(MAPPINGS, "mappings")                                                                                            \
    X(LOCKS, "locks")                                                                                                  \
    X(WRITEBACK, "writeback")                                                                                          \
    X(OUTAGES, "outages")         /* see mount_faults.h */                                                             \
    X(CACHE_LEASE, "cache-lease") /* see mount_cache_lease.h; always has a server */                                   \
    X(LAZY_TIMES, "lazy-times")   /* see mount_lazy_times.h; always has a server */                                    \
    X(POWER, "power")             /* see mount_power.h; always has a server */                                         \
    X(MIXED, "mixed")             /* most of the above, with broken connections */                                     \
    X(SCRIPTED, "scripted")       /* see mount_scripted.h; always has a server */                                      \
    X(TAKEOVER, "takeover")       /* see mount_takeover.h; always has a server */                                      \
    X(NOTIFY, "notify")           /* see mount_notify.h */                                                             \
    X(PREFETCH, "prefetch")       /* see mount_prefetch.h; always has a server */                                      \
    X(TIMED_NAMES, "timed-names") /* see mount_timed_names.h; always has a server */                                   \
    X(DOWNLOADS, "downloads")     /* sequential reads of a file of many blocks, so that the mounts read ahead */       \
    X(TREES, "trees")             /* see mount_trees.h; always has a server */                                         \
    X(COSTS, "costs")             /* see mount_costs.h; always has a server */

/* A user's kvfs cannot open an inode by its handle, as in a container. */
#define MOUNT_SETTING_LIST(X)                                                                                          \
    X(ROOT, "root")                                                                                                    \
    X(USER, "user")                                                                                                    \
    X(EMBEDDED, "embedded")                                                                                            \
    X(EMBEDDED_USER, "embedded-user")

#define MOUNT_VIOLATION_LIST(X)                                                                                        \
    X(NONE, "none")                                                                                                    \
    X(ATTRS, "stale-attrs")                                                                                            \
    X(DATA, "stale-data")                                                                                              \
    X(NAME, "stale-name")                                                                                              \
    X(LISTING, "stale-listing")                                                                                        \
    X(MAPPING, "stale-mapping")                                                                                        \
    X(LASTING, "lasting")             /* a wrong result after all changes have returned and the mounts are idle */     \
    X(BESIDE, "beside-write")         /* stale, but current when a concurrent change on the same host started */       \
    X(OVERTAKING, "overtaking-write") /* a rename or unlink returns before its host shows a pending write */           \
    X(NULLS, "null-bytes")                                                                                             \
    X(UNWRITTEN, "unwritten") /* other bytes that the file never had at that offset */                                 \
    X(TORN, "torn")           /* a read of one page mixes two values */                                                \
    X(CUT, "cut")             /* likewise, but on Linux 7.3 it has the start of one value */                           \
    X(ZEROED, "zeroed-write")                                                                                          \
    X(LOST, "lost-write")                                                                                              \
    X(DOUBLED, "doubled-write")                                                                                        \
    X(LEAK, "leak") /* a lock, hold, handle or lookup count does not match the kernel's references */                  \
    X(SPLIT, "split-append")                                                                                           \
    X(REPLAYED, "replayed-write") /* a call that should only raise an inotify event changes the store */               \
    X(MISSED, "missed-event")                                                                                          \
    X(LOCK, "lock")             /* a lock has two holders, or its holder has stale data */                             \
    X(DETACHED, "detached-dir") /* changes of a file drop the dentry of its directory, so getcwd(3) fails */           \
    X(UNCACHED, "uncached")     /* a repeated read sends a request to the server */                                    \
    X(UNCACHED_LISTING, "uncached-listing") /* likewise, but only until the kernel evicts the directory */             \
    X(EINTR, "eintr")                       /* a read or write fails on a host that also changes the file */           \
    X(SIGBUS, "sigbus")                     /* a page fault or read fails although the file's size is constant */      \
    X(TIMEOUT, "timeout")                   /* a deadline fails a call */                                              \
    X(ESTALE, "estale")                                                                                                \
    X(ERROR, "error")                                                                                                  \
    X(STALL, "stall") /* only a deadline ends a wait */                                                                \
    X(DEADLOCK, "deadlock")                                                                                            \
    X(CRASH, "crash")

/* Each bug omits one rule (mount_bugs.c). */
#define MOUNT_BUG_LIST(X)                                                                                              \
    X(NONE, "none")                                                                                                    \
    X(NO_VERIFIER, "no-verifier")       /* a mount ignores that the server has lost writes */                          \
    X(BLIND_WRITE, "blind-write")       /* a write after a reported loss has no condition */                           \
    X(LATE_SETATTR, "late-setattr")     /* no wait for the kernel to apply the reply to a setattr or link */           \
    X(LATE_WRITE, "late-write")         /* likewise for a write, which raises the size */                              \
    X(UNLEASED_PAGES, "unleased-pages") /* the kernel is trusted to drop pages at a new mtime */                       \
    X(HIDDEN_CHANGE, "hidden-change")   /* contents are trusted if the mtime is the same */                            \
    X(OLD_DIR_REPLY, "old-dir-reply")   /* a local create or unlink lets older attributes of its directory apply */    \
    X(OVERTAKEN_LISTING, "overtaken-listing") /* a change during a listing is ignored */                               \
    X(SECOND_LISTING, "second-listing")       /* the start of a listing clears the mark of a stale one */              \
    X(SECOND_END, "second-end")               /* every listing ends with an empty reply */                             \
    X(EARLY_DROP, "early-drop")               /* the drop of a listing does not wait for stalled threads */            \
    X(HIDDEN_LISTER, "hidden-lister")         /* a hidden thread is assumed to have applied its replies */             \
    X(STUCK_NOTIFIER, "stuck-notifier")       /* a direct write waits for the notifier until its deadline */           \
    X(RESIZING_SETATTR, "resizing-setattr")   /* the reply to a setattr or link does not wait for the size */          \
    X(PREEMPTED_SETATTR, "preempted-setattr") /* a worker stores a size before such a reply is applied */              \
    X(FAILED_READ, "failed-read")             /* a READ with a slow worker fails, as in a deadlock with a write */     \
    X(RUNNING_TIMER, "running-timer")         /* deadlock timers run while requests are at the store */                \
    X(UNVERIFIED_READ, "unverified-read")     /* likewise, and the deadline sends the reply */                         \
    X(NO_MARGIN, "no-margin")                 /* the mount uses the whole cache lease, whatever its clock */           \
    X(ASSUMED_PROMISE, "assumed-promise")     /* the server applies the cache lease to every mount */                  \
    X(EARLY_RENEWAL, "early-renewal")         /* a ping renews the cache lease before recalls are applied */           \
    X(UNTIMED_DIR, "untimed-dir")             /* the attributes of a directory outlast the cache lease */              \
    X(UNTIMED_FILE, "untimed-file")           /* likewise those of an open file */                                     \
    X(UNTIMED_OPEN, "untimed-open")           /* likewise those from before the open */                                \
    X(SUSPENDED_CACHE, "suspended-cache")     /* the mount's cache is used without the cache lease */                  \
    X(ROOT_LISTING, "root-listing")           /* the root keeps its listing during an outage */                        \
    X(FIRST_LOOKUP, "first-lookup")           /* a first lookup gets a short timeout, like a revalidation */           \
    X(PAGE_WAIT, "page-wait")                 /* so does a revalidation that may wait for a page */                    \
    X(EARLY_TIMEOUT, "early-timeout")         /* a short timeout is assumed to start with the reply */                 \
    X(UNRECALLED_NAME, "unrecalled-name")     /* a name with a short timeout survives its recall */                    \
    X(UNRECALLED_PERMS, "unrecalled-perms")   /* likewise the recall of its permissions */                             \
    X(UNRECALLED_DIR, "unrecalled-dir")       /* likewise that of its directory */                                     \
    X(UNRECALLED_TREE, "unrecalled-tree")     /* likewise that of its tree */                                          \
    X(EARLY_ACK, "early-ack")                 /* a stuck recall does not wait for the short timeout */                 \
    X(UNDONE_EXPIRY, "undone-expiry")         /* such a name is not expired again after a late reply */                \
    X(DROPPED_NAME, "dropped-name")           /* an unchanged name is dropped if it cannot be expired */               \
    X(UNBLOCKED_DIRS, "unblocked-dirs")       /* path walks use short timeouts after the leases end */                 \
    X(UNRECORDED_THREAD, "unrecorded-thread") /* the journal lacks the threads that start such timeouts */             \
    X(UNMOVED_TIMEOUT, "unmoved-timeout")     /* a rename leaves the short timeout at the old name */                  \
    X(EARLY_RENAME, "early-rename")           /* a rename returns while its old name is stale */                       \
    X(OLD_NAME, "old-name")                   /* the old name gets a timeout before the dentry has moved */            \
    X(NO_BARRIER, "no-barrier")               /* no worker enters the mount */                                         \
    X(HANDLES_ONLY, "handles-only")           /* a worker opens no inode by path */                                    \
    X(LAZY_LISTING, "lazy-listing")           /* with lazydirtimes, the times still lag after a listing */             \
    X(RECALLED_PAGES, "recalled-pages")       /* the mount's pages of a listing outlast a recall */                    \
    X(OUTDATED_PAGES, "outdated-pages")       /* likewise the mount's own change of a name */                          \
    X(RECALLED_LISTING, "recalled-listing")   /* the listing of a prefetched subtree outlasts a recall */              \
    X(EARLY_LAST_PAGE, "early-last-page")     /* a page is marked as the last one although an entry follows */         \
    X(OLD_ACL, "old-acl")               /* the mount serves the first set of xattrs that it has seen for any digest */ \
    X(SHALLOW_EXPIRY, "shallow-expiry") /* the expiry of a tree recalls only its top directory */                      \
    X(SILENT_RETURN, "silent-return")   /* a returned lease ends without a recall */                                   \
    X(NO_REFRESH, "no-refresh")         /* an open file is not fetched again after a recall */                         \
    X(STALE_LOCK, "stale-lock")         /* a lock is granted without a refresh */                                      \
    X(CACHED_APPEND, "cached-append")   /* an append goes through the page cache */                                    \
    X(ZEROED_WRITE, "zeroed-write")     /* a write neither waits for a resize nor is checked after one */              \
    X(OLD_DATA_VERSION, "old-data-version")     /* any data version keeps the pages */                                 \
    X(RETAINED_BLOCKS, "retained-blocks")       /* retained blocks return whatever the data version is */              \
    X(NO_SUBSCRIPTION, "no-subscription")       /* a refresh without a lease learns of no further change */            \
    X(STALE_BLOCKS, "stale-blocks")             /* the mount's own write leaves its cached blocks unchanged */         \
    X(RECALLED_PIECE, "recalled-piece")         /* read-ahead is cached although a recall has overtaken it */          \
    X(OVERWRITTEN_PIECE, "overwritten-piece")   /* likewise although the mount has written meanwhile */                \
    X(OTHER_NAMESPACE, "other-namespace")       /* a successor from another PID namespace is accepted */               \
    X(UNRECORDED_NAMES, "unrecorded-names")     /* the journal lacks the kernel's dentries */                          \
    X(NO_EXPIRY, "no-expiry")                   /* the keeper leaves the attributes valid when the daemon dies */      \
    X(TRUSTED_INODES, "trusted-inodes")         /* a successor takes inherited inodes to be current */                 \
    X(EARLY_HELLO, "early-hello")               /* a successor connects before it has restored its locks */            \
    X(SAME_ROUND, "same-round")                 /* a successor reuses the request numbers of its predecessor */        \
    X(UNRECORDED_UNLOCKS, "unrecorded-unlocks") /* the journal lacks the unlocks in flight */                          \
    X(UNRECORDED_BUFFERS, "unrecorded-buffers") /* likewise the files with buffered changes */                         \
    X(BLOCKED_EXIT, "blocked-exit")             /* the keeper fails no request for which a killed daemon waits */      \
    X(LATE_INODE, "late-inode")                 /* a successor connects while the kernel is still creating an inode */ \
    X(LOST_HOLD, "lost-hold")                   /* `hello` starts no in-use query for the holds of cached replies */   \
    X(CACHED_PLACEHOLDER, "cached-placeholder") /* the dentry of a replayed name has a timeout */                      \
    X(OLD_WORKER, "old-worker")     /* a successor executes the calls that its predecessor was replaying */            \
    X(LOST_STEP, "lost-step")       /* a file that the kernel does not have raises no event */                         \
    X(EARLY_CHDIR, "early-chdir")   /* a program enters a new directory before its event */                            \
    X(LATE_READ, "late-read")       /* a write does not wait for a reader that has its last page locked */             \
    X(NO_OLD_VALUE, "no-old-value") /* the three rules in small_reads.h */                                             \
    X(EARLY_RESIZE, "early-resize")                                                                                    \
    X(EARLY_KEY_WRITE, "early-key-write")                                                                              \
    X(SHORT_READ, "short-read") /* a READ does not wait for the kernel's size */

#define X(symbol, name) WORKLOAD_##symbol,
enum mount_workload { MOUNT_WORKLOAD_LIST(X) MOUNT_WORKLOADS };
#undef X
#define X(symbol, name) SETTING_##symbol,
enum mount_setting { MOUNT_SETTING_LIST(X) MOUNT_SETTINGS };
#undef X
#define X(symbol, name) VIOLATION_##symbol,
enum mount_violation { MOUNT_VIOLATION_LIST(X) MOUNT_VIOLATIONS };
#undef X
#define X(symbol, name) BUG_##symbol,
enum mount_bug { MOUNT_BUG_LIST(X) MOUNT_BUGS };
#undef X

/* The exceptions in mount-limits.md, and under "Page cache" in filesystem.md. They only get counted. */
enum {
    MOUNT_EXCEPTIONS = 1 << VIOLATION_BESIDE | 1 << VIOLATION_OVERTAKING | 1 << VIOLATION_EINTR |
                       1 << VIOLATION_UNCACHED_LISTING | 1 << VIOLATION_CUT
};

/* Each array ends with NULL. */
extern const char *const mount_workload_names[], *const mount_setting_names[], *const mount_violation_names[],
                                                                                   *const mount_bug_names[];

/* The versions of Linux that vfs.h models. */
enum mount_kernel { LINUX_ANY, LINUX_6_1, LINUX_6_12, LINUX_6_18, LINUX_7_3 };
extern const char *const mount_kernel_names[];

struct mount_options {
    uint64_t seed;
    enum mount_workload workload;
    enum mount_setting setting;
    enum mount_bug bug;
    /* If set, only this kind ends the run. Otherwise all do, except for MOUNT_EXCEPTIONS. */
    enum mount_violation wanted;
    bool has_restarts;        /* daemons are killed and upgraded at random (mount_restarts.h) */
    unsigned kill_step;       /* if set, the workload `takeover` kills its daemon once, at this step */
    bool has_notify;          /* the mounts have the option notify, as always in the workload of that name */
    enum mount_kernel kernel; /* if set, every mount has this kernel */
};

struct mount_result {
    enum mount_violation violation;
    char text[512];
    unsigned tolerated; /* a mask of the kinds of violations that did not end the run */
    uint64_t calls, lines, restarts;
};

/* Runs one simulation in a child process. Prints its trace from `first_line`, or not at all with UINT64_MAX. */
void mount_sim_run(const struct mount_options *options, uint64_t first_line, struct mount_result *ret_result);
/* Prints the violation, and the command that repeats the run. */
void mount_sim_report(const struct mount_options *options, const struct mount_result *result);

#endif

/* Lets an event loop send heartbeats while the kernel blocks it in a system call.
 *
 * On a busy disk, even a write(2) to the page cache can wait for writeback or for the file system's journal. The loop
 * cannot report progress then (kvcore/base/liveness.h), so a second thread calls an observer in its place.
 *
 * The two threads never run at the same time. The loop's thread holds a mutex, and releases it only between
 * blocking_begin and blocking_end. The second thread calls the observer only with that mutex. The observer may
 * therefore use what a liveness observer may use, without any locking.
 */
#ifndef KV_OS_BLOCKING_H
#define KV_OS_BLOCKING_H

enum { BLOCKING_POLL_MS = 25 };

/* Called every BLOCKING_POLL_MS, if the thread is in a system call. */
typedef void blocking_observer(void *user);

/* Starts to observe the calling thread, which has no observer yet. Returns -errno on failure. */
int blocking_observe_start(blocking_observer *on_blocked, void *user);
/* Does nothing if the calling thread has no observer. */
void blocking_observe_stop(void);

/* Call these directly around one system call. They preserve errno, and do nothing in a thread without an observer. */
void blocking_begin(void);
void blocking_end(void);

#endif

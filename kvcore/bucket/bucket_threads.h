/* Runs a bucket's jobs on threads of their own. libuv's pool also syncs the log, so a slow bucket must not occupy it.
 * Each verb has its own queue, so that no read waits behind an upload.
 */
#ifndef KV_BUCKET_BUCKET_THREADS_H
#define KV_BUCKET_BUCKET_THREADS_H

#include "kvcore/bucket/bucket_job.h"

#include <uv.h>

struct bucket_threads;

/* Takes the bucket, also on failure. The threads signal `on_done` after each job. Returns -errno on failure. */
int bucket_threads_new(struct bucket *bucket, uv_async_t *on_done, struct bucket_threads **ret_threads);

/* Takes the job. */
void bucket_threads_submit(struct bucket_threads *threads, struct bucket_job *job);
/* Returns a job that has finished, or NULL. The caller frees it. */
struct bucket_job *bucket_threads_take(struct bucket_threads *threads);

/* Discards all jobs, and stops using `on_done`. Does not wait, because the bucket may hang: the last thread frees
 * it. */
void bucket_threads_free(struct bucket_threads *threads);

#endif

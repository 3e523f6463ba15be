/* A random sequence of log records, generated once per test program, with the expected tree after each record. */
#ifndef KV_TESTS_SUPPORT_SAMPLE_LOG_H
#define KV_TESTS_SUPPORT_SAMPLE_LOG_H

#include "kvcore/base/errmsg.h"
#include "kvcore/persist/recovery/recovery.h"

/* The first records are the same in every run, so a test can rely on where a segment or a failed write ends in them. */
enum { SAMPLE_LOG_RECORDS = 400, SAMPLE_LOG_FIXED_RECORDS = 30 };

/* Group setup and teardown for cmocka_run_group_tests. */
int sample_log_setup(void **state);
int sample_log_teardown(void **state);

/* Returns the encoded record at `index`, from 1 to SAMPLE_LOG_RECORDS. */
struct bytes sample_log_record(uint64_t index);

/* Writes a snapshot of the tree as of record `index`. Returns 1 once the snapshot is durable, or a negative error. */
int sample_log_snapshot(struct disk *disk, uint64_t index);

/* Returns a hash of the tree's attributes, names and contents. */
uint64_t sample_log_digest(const struct tree *tree);

/* Calls recovery_run with the sample log's initial state. On failure, the message is in sample_log_errmsg. */
int sample_log_recover(struct disk *disk, struct recovery *ret_recovery);
extern struct errmsg sample_log_errmsg;

/* Recovers, and asserts that the recovered index is in [at_least, at_most] and that the tree is valid and equals the
 * expected tree at that index. Frees the tree. */
void sample_log_expect_recovered(struct disk *disk, uint64_t at_least, uint64_t at_most, struct recovery *ret_recovery);

#endif

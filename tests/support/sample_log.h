/* A random sequence of records, the same for all runs of a test, and the expected tree after each record. */
#ifndef KV_TESTS_SUPPORT_SAMPLE_LOG_H
#define KV_TESTS_SUPPORT_SAMPLE_LOG_H

#include "kvcore/base/errmsg.h"
#include "kvcore/persist/recovery/recovery.h"

enum { STORY_RECORDS = 400 };

/* For cmocka_run_group_tests. */
int story_make(void **state);
int story_drop(void **state);

/* 1..STORY_RECORDS: a whole record. */
struct bytes story_record(uint64_t index);

/* Writes a snapshot of the tree after that record. 1: it is safely on disk; negative. */
int story_snapshot(struct disk *disk, uint64_t index);

/* All of a tree in a number: every attribute, name and byte. */
uint64_t story_digest(const struct tree *tree);

/* recovery_run as the story's tree began; what went wrong is in story_errmsg. */
int story_recover(struct disk *disk, struct recovery *ret_recovery);
extern struct errmsg story_errmsg;

/* Recovers, and expects a sound tree equal to the story's at the index it has come to, which lies within the two. The
 * tree is freed. */
void story_expect_recovered(struct disk *disk, uint64_t at_least, uint64_t at_most, struct recovery *ret_recovery);

#endif

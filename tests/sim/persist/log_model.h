/* The logs of a few nodes that have led one after the other, and have not always heard of each other: for tests of
 * where two logs part. */
#ifndef KV_TESTS_SIM_PERSIST_LOG_MODEL_H
#define KV_TESTS_SIM_PERSIST_LOG_MODEL_H

#include "kvcore/os/disk.h"
#include "kvcore/persist/aof/log_end.h"
#include "tests/support/rng.h"

#include <stddef.h>

enum { LOG_MODELS = 3, LOG_MODEL_PLACES = 60 };

/* Where a log has records. */
struct log_model {
    struct log_end places[LOG_MODEL_PLACES];
    size_t count;
};

/* Lets them live from empty logs on: some node leads each epoch, and writes without caring whom it reaches; others may
 * take its log up to some record. */
void log_models_live(struct log_model models[LOG_MODELS], struct rng *chance);

struct log_end log_model_end(const struct log_model *model);
/* How many records both begin with. */
size_t log_model_common(const struct log_model *a, const struct log_model *b);

/* Writes a log with such records, in segments of any length. */
void log_model_write(struct disk *disk, const struct log_model *model, struct rng *chance);

#endif

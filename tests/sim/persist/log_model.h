/* A model of the logs of a few nodes that were primary in turn and did not always replicate. Used to test diverged
 * logs.
 */
#ifndef KV_TESTS_SIM_PERSIST_LOG_MODEL_H
#define KV_TESTS_SIM_PERSIST_LOG_MODEL_H

#include "kvcore/os/disk.h"
#include "kvcore/persist/aof/log_end.h"
#include "tests/support/rng.h"

#include <stddef.h>

enum { LOG_MODELS = 3, LOG_MODEL_RECORDS = 60 };

/* The positions of a log's records. */
struct log_model {
    struct log_end positions[LOG_MODEL_RECORDS];
    size_t count;
};

/* Generates logs, starting from empty ones. In each epoch a random node is primary and appends records, and other nodes
 * may copy a prefix of its log. */
void log_models_generate(struct log_model models[LOG_MODELS], struct rng *rng);

struct log_end log_model_end(const struct log_model *model);
/* Returns the length of the common prefix. */
size_t log_model_common(const struct log_model *a, const struct log_model *b);

/* Writes a log with these records, in segments of random length. */
void log_model_write(struct disk *disk, const struct log_model *model, struct rng *rng);

#endif

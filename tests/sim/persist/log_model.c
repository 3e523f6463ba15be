#include "tests/sim/persist/log_model.h"

#include "kvcore/base/limits.h"
#include "kvcore/persist/aof/aof.h"
#include "kvcore/persist/aof/epoch.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

struct log_end log_model_end(const struct log_model *model)
{
    return model->count ? model->positions[model->count - 1] : (struct log_end){0};
}

void log_models_generate(struct log_model models[LOG_MODELS], struct rng *rng)
{
    for (uint64_t epoch = 1; epoch <= 8; epoch++) {
        struct log_model *primary = &models[rng_below(rng, LOG_MODELS)];
        uint64_t index = log_model_end(primary).index + 1;
        if (epoch > 1 && rng_below(rng, 4) == 0)
            index += 10;
        for (uint64_t more = 1 + rng_below(rng, 6); more && primary->count < LOG_MODEL_RECORDS; more--)
            primary->positions[primary->count++] = (struct log_end){epoch, index++};
        for (int i = 0; i < LOG_MODELS; i++)
            if (&models[i] != primary && rng_below(rng, 3) == 0) {
                models[i] = *primary;
                models[i].count -= rng_below(rng, 3) % primary->count;
            }
    }
}

size_t log_model_common(const struct log_model *a, const struct log_model *b)
{
    size_t count = 0;
    while (count < a->count && count < b->count && log_end_equal(a->positions[count], b->positions[count]))
        count++;
    return count;
}

void log_model_write(struct disk *disk, const struct log_model *model, struct rng *rng)
{
    const struct aof_options options = {.segment_bytes = SEGMENT_BYTES_MIN, .epoch = 1};
    const struct aof_end end = {0};
    struct aof *aof;
    struct log_end last = {0};
    assert_int_equal(aof_open(disk, &options, &end, &aof), 0);
    for (size_t i = 0; i < model->count; i++) {
        struct log_end position = model->positions[i];
        const struct record_header head = {.epoch = position.epoch, .index = position.index, .time_ns = 1};
        struct buf record = {0};
        size_t start;
        if (position.epoch > last.epoch) {
            assert_int_equal(epoch_encode_record(&record, position.epoch, position.index, 1, last.index, 1, 0), 0);
            assert_int_equal(aof_begin_epoch(aof, position.epoch, position.index, buf_bytes(&record)), 0);
        } else {
            assert_int_equal(record_begin(&record, &head, &start), 0);
            assert_int_equal(record_end(&record, start, (struct bytes){0}), 0);
            assert_int_equal(aof_append(aof, position.index, buf_bytes(&record)), 0);
            assert_int_equal(aof_write(aof), 0);
        }
        last = position;
        if (rng_below(rng, 4) == 0)
            assert_int_equal(aof_rotate(aof), 0);
        buf_close(&record);
    }
    assert_int_equal(aof_close(aof), 0);
}

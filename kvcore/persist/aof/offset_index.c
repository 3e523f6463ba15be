#include "kvcore/persist/aof/offset_index.h"

/* `age` 0 is the newest hint. */
static const struct log_hint *hint_of_age(const struct log_hints *hints, uint64_t age)
{
    return &hints->ring[(hints->added - 1 - age) % LOG_HINTS_MAX];
}

void log_hints_note(struct log_hints *hints, struct log_hint hint)
{
    const struct log_place *last = hints->added ? &hint_of_age(hints, 0)->start : NULL;
    if (!last || hint.start.segment != last->segment || hint.start.offset >= last->offset + LOG_HINT_STEP_BYTES)
        hints->ring[hints->added++ % LOG_HINTS_MAX] = hint;
}

struct log_hint log_hints_pick(const struct log_hints *hints, struct log_end theirs, struct log_end ours)
{
    for (uint64_t age = 0; hints && age < hints->added && age < LOG_HINTS_MAX; age++) {
        const struct log_hint *hint = hint_of_age(hints, age);
        if (log_end_reaches(theirs, hint->record) && log_end_reaches(ours, hint->record))
            return *hint;
    }
    return (struct log_hint){0};
}

#include "kvcore/engine/clock_steps.h"

#include <string.h>

void clock_steps_add(struct clock_steps *steps, struct clock_step step)
{
    if (steps->count == CLOCK_STEPS_MAX)
        memmove(steps->list, steps->list + 1, --steps->count * sizeof step);
    steps->list[steps->count++] = step;
}

int64_t clock_steps_offset_at(const struct clock_steps *steps, int64_t offset_ns, uint64_t index)
{
    for (size_t i = steps->count; i-- > 0 && steps->list[i].index >= index;)
        offset_ns -= steps->list[i].delta_ns;
    return offset_ns;
}

unsigned clock_steps_find(const struct clock_steps *steps, int64_t offset_ns, int64_t wall_ns, int64_t from_ns,
                          int64_t to_ns, int64_t *ret_time_ns)
{
    unsigned found = 0;
    for (size_t i = steps->count + 1; i-- > 0;) {
        struct clock_step step = i ? steps->list[i - 1] : (struct clock_step){.noticed_ns = from_ns};
        int64_t time_ns = wall_ns - offset_ns;
        if (time_ns >= from_ns && time_ns >= step.noticed_ns && time_ns <= to_ns) {
            *ret_time_ns = time_ns;
            found++;
        }
        to_ns = step.noticed_ns;
        offset_ns -= step.delta_ns;
    }
    return found;
}

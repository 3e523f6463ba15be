/* The most recent steps of a primary's wall clock. They convert the timestamps in the log to the expiry clock
 * (expiry_clock.h), which never jumps. This module does no I/O.
 *
 * A parameter `offset_ns` is the wall clock minus the expiry clock after the last step.
 */
#ifndef KV_ENGINE_CLOCK_STEPS_H
#define KV_ENGINE_CLOCK_STEPS_H

#include "kvcore/base/limits.h"

#include <stddef.h>
#include <stdint.h>

struct clock_step {
    uint64_t index;     /* the last record before the step */
    int64_t noticed_ns; /* on the expiry clock */
    int64_t delta_ns;   /* positive if the clock was set ahead */
};

struct clock_steps {
    size_t count;
    struct clock_step list[CLOCK_STEPS_MAX]; /* oldest first */
};

/* Drops the oldest step if the list is full. */
void clock_steps_add(struct clock_steps *steps, struct clock_step step);
/* Returns the offset with which the record was timestamped. */
int64_t clock_steps_offset_at(const struct clock_steps *steps, int64_t offset_ns, uint64_t index);
/* Returns how often the wall clock showed `wall_ns` between two times of the expiry clock, and sets *ret_time_ns to the
 * first such time, if any. */
unsigned clock_steps_find(const struct clock_steps *steps, int64_t offset_ns, int64_t wall_ns, int64_t from_ns,
                          int64_t to_ns, int64_t *ret_time_ns);

#endif

#include "kvcore/store/state/expiry_clock.h"

#include <stdlib.h>

enum {
    JUMP_NS = 100000000, /* consecutive readings of two clocks differ by less, even on a busy machine */
    SET_BACK_S = 60,
    MESSAGE_NS = 1000000000,
};

struct expiry_clock expiry_clock_start(int64_t mono_ms, int64_t real_ns)
{
    return (struct expiry_clock){.offset_ns = real_ns - mono_ms * 1000000};
}

struct expiry_clock expiry_clock_resume(const struct expiry_checkpoint *checkpoint, uint64_t boot_id, int64_t mono_ms,
                                        int64_t real_ns, int64_t last_ns)
{
    struct expiry_clock clock = checkpoint->clock;
    if (!boot_id || boot_id != checkpoint->boot_id) {
        int64_t wall_ns = real_ns > last_ns ? real_ns : last_ns;
        clock.offset_ns = wall_ns - clock.wall_offset_ns - mono_ms * 1000000;
    }
    expiry_clock_update(&clock, mono_ms, real_ns);
    return clock;
}

void expiry_clock_update(struct expiry_clock *clock, int64_t mono_ms, int64_t real_ns)
{
    int64_t wall_offset_ns = real_ns - expiry_clock_now_ns(clock, mono_ms);
    if (llabs(wall_offset_ns - clock->wall_offset_ns) >= JUMP_NS)
        clock->wall_offset_ns = wall_offset_ns;
}

bool expiry_clock_sync(struct expiry_clock *clock, int64_t now_ns, int64_t mono_ms)
{
    int64_t late_ns = now_ns - expiry_clock_now_ns(clock, mono_ms);
    if (late_ns <= 0 && late_ns > -MESSAGE_NS)
        return false;
    clock->offset_ns += late_ns;
    clock->wall_offset_ns -= late_ns;
    return llabs(late_ns) >= JUMP_NS;
}

int64_t expiry_clock_write_time(int64_t last_ns, int64_t real_ns)
{
    if (real_ns > last_ns || last_ns - real_ns >= SET_BACK_S * 1000000000ll)
        return real_ns;
    return last_ns + 1;
}

#include "kvcore/store/state/expiry_clock.h"

#include <stdlib.h>

enum {
    SET_NS = 100000000, /* two clocks that are read one after the other differ by less, even on a busy machine */
    SET_BACK_S = 60,
    MESSAGE_NS = 1000000000,
};

struct timeline timeline_begin(int64_t mono_ms, int64_t real_ns)
{
    return (struct timeline){.offset_ns = real_ns - mono_ms * 1000000};
}

struct timeline timeline_continue(const struct timeline_anchor *anchor, uint64_t run, int64_t mono_ms, int64_t real_ns,
                                  int64_t last_ns)
{
    struct timeline timeline = anchor->timeline;
    if (!run || run != anchor->run) {
        int64_t wall_ns = real_ns > last_ns ? real_ns : last_ns;
        timeline.offset_ns = wall_ns - timeline.ahead_ns - mono_ms * 1000000;
    }
    timeline_look(&timeline, mono_ms, real_ns);
    return timeline;
}

void timeline_look(struct timeline *timeline, int64_t mono_ms, int64_t real_ns)
{
    int64_t ahead_ns = real_ns - timeline_now_ns(timeline, mono_ms);
    if (llabs(ahead_ns - timeline->ahead_ns) >= SET_NS)
        timeline->ahead_ns = ahead_ns;
}

bool timeline_heed(struct timeline *timeline, int64_t now_ns, int64_t mono_ms)
{
    int64_t late_ns = now_ns - timeline_now_ns(timeline, mono_ms);
    if (late_ns <= 0 && late_ns > -MESSAGE_NS)
        return false;
    timeline->offset_ns += late_ns;
    timeline->ahead_ns -= late_ns;
    return llabs(late_ns) >= SET_NS;
}

int64_t timeline_stamp(int64_t last_ns, int64_t real_ns)
{
    if (real_ns > last_ns || last_ns - real_ns >= SET_BACK_S * 1000000000ll)
        return real_ns;
    return last_ns + 1;
}

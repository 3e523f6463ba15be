#include "fsd/cache/taken_names.h"

void taken_names_add(struct taken_names *names, struct taken_name name, int64_t now_ms)
{
    names->ring[names->next] = name;
    names->until_ms[names->next] = now_ms + TAKEN_NAMES_WAIT_MS;
    names->next = (names->next + 1) % TAKEN_NAMES_MAX;
    names->last_seq = name.seq;
}

bool taken_names_has(const struct taken_names *names, uint64_t dir, int thread, uint64_t sent_seq, int64_t now_ms)
{
    for (unsigned i = 0; i < TAKEN_NAMES_MAX && sent_seq < names->last_seq; i++) {
        const struct taken_name *name = &names->ring[i];
        if (name->dir == dir && (thread == TAKEN_NAMES_ANY_THREAD || thread == name->thread) && sent_seq < name->seq &&
            now_ms < names->until_ms[i])
            return true;
    }
    return false;
}

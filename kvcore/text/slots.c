#include "kvcore/text/slots.h"

int slots_text(struct buf *out, const struct slot_set *slots, unsigned ranges_max)
{
    unsigned first, last, ranges = 0;
    int rc = 0;
    for (unsigned from = 0; rc == 0 && slot_set_next_range(slots, from, &first, &last); from = last + 1) {
        const char *comma = ranges ? "," : "";
        if (ranges++ == ranges_max)
            return buf_printf(out, "%s...", comma);
        rc = first == last ? buf_printf(out, "%s%u", comma, first) : buf_printf(out, "%s%u-%u", comma, first, last);
    }
    return rc;
}

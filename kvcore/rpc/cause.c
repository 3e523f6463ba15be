#include "kvcore/rpc/cause.h"

#include <string.h>

/* The first match wins: the message of a node that has not been accepted may quote that of another node. */
static const struct {
    enum error_cause cause;
    int code;
    const char *name, *text;
} causes[] = {
    {ERROR_CAUSE_NOT_ACCEPTED, KV_MOVED, "not_accepted", NOT_ACCEPTED_TEXT},
    {ERROR_CAUSE_NOT_ACCEPTED, KV_MOVED, "not_accepted", "this node was not let in by"}, /* earlier releases */
    {ERROR_CAUSE_NO_PRIMARY, KV_MOVED, "no_primary", NO_PRIMARY_TEXT},
    {ERROR_CAUSE_MAXMEMORY, -ENOSPC, "maxmemory", STORE_FULL_TEXT},
    {ERROR_CAUSE_UNKNOWN_OPTION, -EINVAL, "unknown_option", UNKNOWN_OPTION_TEXT " '"},
    {ERROR_CAUSE_RECONFIGURING, -EBUSY, "reconfiguring", RECONFIGURING_TEXT},
};

enum { ROW_COUNT = sizeof causes / sizeof causes[0] };

const char *cause_name(enum error_cause cause)
{
    for (int i = 0; i < ROW_COUNT; i++)
        if (causes[i].cause == cause)
            return causes[i].name;
    return NULL;
}

enum error_cause cause_decode(int code, struct bytes name, const char *text)
{
    for (int i = 0; i < ROW_COUNT; i++)
        if (causes[i].code == code &&
            (name.data ? bytes_equal(name, bytes_of(causes[i].name)) : strstr(text, causes[i].text) != NULL))
            return causes[i].cause;
    return ERROR_CAUSE_NONE;
}

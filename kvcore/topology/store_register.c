#include "kvcore/topology/store_register.h"

#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/topology/member_address.h"
#include "kvcore/topology/saved_state.h"

#include <stdio.h>
#include <stdlib.h>

#define HEADER  "kvfs-store 1\n"
#define REMOVED "removed "

static bool has_header(struct bytes value)
{
    return value.len >= strlen(HEADER) && memcmp(value.data, HEADER, strlen(HEADER)) == 0;
}

/* Returns the id in the last `removed` line that has this id, or this address if that is not NULL. Otherwise 0. */
static uint64_t find_removed(struct bytes value, uint64_t node, const char *address)
{
    char line[sizeof REMOVED "0123456789abcdef " + MEMBER_ADDRESS_BYTES], *rest;
    uint64_t found = 0;
    if (!has_header(value))
        return 0;
    for (const char *at = value.data, *end; (end = memchr(at, '\n', value.len - (size_t)(at - value.data)));
         at = end + 1) {
        snprintf(line, sizeof line, "%.*s", (int)(end - at), at);
        if (strncmp(line, REMOVED, strlen(REMOVED)) != 0)
            continue;
        uint64_t id = strtoull(line + strlen(REMOVED), &rest, 16);
        if (address ? *rest == ' ' && member_address_equal(rest + 1, address) : id == node)
            found = id;
    }
    return found;
}

bool store_register_is_removed(struct bytes value, uint64_t node) { return find_removed(value, node, NULL); }

uint64_t store_register_find_removed(struct bytes value, const char *address)
{
    return find_removed(value, 0, address);
}

int store_register_add_removed(struct bytes value, uint64_t node, const char *address, struct buf *out)
{
    if (value.len && !has_header(value))
        return -EPROTO;
    struct bytes before = value.len ? value : bytes_of(HEADER);
    int rc = buf_append(out, before.data, before.len);
    if (rc == 0)
        rc = buf_printf(out, REMOVED "%016llx %s\n", (unsigned long long)node, address);
    return rc == 0 && out->len > REGISTER_VALUE_BYTES_MAX ? -ENOSPC : rc;
}

int store_register_set_saved(struct bytes value, struct bytes state, struct buf *out)
{
    if (value.len && !has_header(value))
        return -EPROTO;
    struct bytes rest = value.len ? value : bytes_of(HEADER);
    int rc = 0;
    for (struct saved_entry entry; rc == 0 && saved_state_next(&rest, &entry);)
        if (!saved_entry_is_state(&entry))
            rc = buf_append(out, entry.line.data, entry.line.len);
    if (rc == 0)
        rc = saved_state_extract(state, out);
    return rc == 0 && out->len > REGISTER_VALUE_BYTES_MAX ? -ENOSPC : rc;
}

const char *store_register_error_text(int error)
{
    if (error == -EPROTO)
        return "the sentinels' register '" STORE_REGISTER "' holds something else; if they monitor a shard under that "
               "name, use other sentinels for this store";
    return error == -ENOSPC ? "the sentinels' register '" STORE_REGISTER "' is full" : error_text(error);
}

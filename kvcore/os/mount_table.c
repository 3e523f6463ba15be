#include "kvcore/os/mount_table.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define OWNER_OPTION ",user_id="

/* Decodes the kernel's octal escapes in place, such as "\040" for a space. */
static void unescape(char *text)
{
    char *out = text;
    for (const char *in = text; *in; out++) {
        unsigned code;
        if (in[0] == '\\' && sscanf(in + 1, "%3o", &code) == 1) {
            *out = (char)code;
            in += 4;
        } else {
            *out = *in++;
        }
    }
    *out = '\0';
}

bool mount_table_next(const char **text, struct mountinfo_entry *ret_entry)
{
    while (*text && **text) {
        char line[4 * PATH_MAX]; /* sscanf would measure the whole text for each line */
        const char *end = strchrnul(*text, '\n');
        snprintf(line, sizeof line, "%.*s", (int)(end - *text), *text);
        const char *options = memrchr(*text, ' ', (size_t)(end - *text)); /* `line` may be truncated */
        const char *owner =
            options ? memmem(options, (size_t)(end - options), OWNER_OPTION, strlen(OWNER_OPTION)) : NULL;
        ret_entry->owner = owner ? (unsigned)strtoul(owner + strlen(OWNER_OPTION), NULL, 10) : UINT_MAX;
        *text = *end ? end + 1 : NULL;
        const char *dash = strstr(line, " - ");
        if (!dash ||
            sscanf(line, "%u %u %31s %4095s %4095s", &ret_entry->id, &ret_entry->parent_id, ret_entry->device,
                   ret_entry->root, ret_entry->path) != 5 ||
            sscanf(dash, " - %63s %4095s", ret_entry->type, ret_entry->source) != 2)
            continue;
        unescape(ret_entry->root);
        unescape(ret_entry->path);
        unescape(ret_entry->source);
        return true;
    }
    return false;
}

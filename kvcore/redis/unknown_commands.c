#include "kvcore/redis/unknown_commands.h"

#include "kvcore/resp/spec.h"
#include "kvcore/rpc/fields.h"

#include <ctype.h>
#include <stdio.h>

#define OTHER "other" /* always reported, so that the section exists */
enum { RECENT_NAMES_MAX = 8 };

/* Appends a word of a name. Returns false if it cannot be one, and may instead be a value or a password. A module's
 * command has a dot, which would end the label in the name of a field. */
static bool append_word(char name[UNKNOWN_COMMAND_NAME_BYTES], const char *separator, struct bytes word)
{
    size_t len = strlen(name) + strlen(separator);
    if (!word.len || len + word.len >= UNKNOWN_COMMAND_NAME_BYTES)
        return false;
    strcat(name, separator);
    for (size_t i = 0; i < word.len; i++) {
        unsigned char byte = (unsigned char)word.data[i];
        if (!isalpha(byte) && byte != '.' && byte != '_' && byte != '-')
            return false;
        name[len++] = byte == '.' ? '_' : (char)tolower(byte);
    }
    name[len] = '\0';
    return true;
}

static struct unknown_command *find_or_add(struct unknown_commands *table, const char *name)
{
    for (size_t i = 0; i < table->named_count; i++)
        if (strcmp(table->named[i].name, name) == 0)
            return &table->named[i];
    if (table->named_count == UNKNOWN_COMMANDS_MAX || strcmp(name, OTHER) == 0)
        return &table->other;
    struct unknown_command *entry = &table->named[table->named_count++];
    strcpy(entry->name, name);
    return entry;
}

const char *unknown_commands_add(struct unknown_commands *table, const struct bytes *args, size_t count, int64_t now_ms)
{
    const struct resp_spec *spec = resp_spec_find(args[0]);
    bool is_known = spec && resp_spec_is_served(spec, false);
    if (is_known && (!(spec->flags & RESP_CONTAINER) || count == 1 || resp_spec_find_subcommand(spec, args[1])))
        return NULL;
    char name[UNKNOWN_COMMAND_NAME_BYTES] = "";
    bool is_name = append_word(name, "", args[0]) && (!is_known || append_word(name, "|", args[1]));
    struct unknown_command *entry = is_name ? find_or_add(table, name) : &table->other;
    strcpy(table->other.name, OTHER);
    entry->last_ms = now_ms;
    return entry->count++ ? NULL : entry->name;
}

bool unknown_command_is_optional(const char *name) { return strncmp(name, "client|", strlen("client|")) == 0; }

static bool is_needed(const struct unknown_command *entry, int64_t now_ms)
{
    return entry->count && now_ms - entry->last_ms < UNKNOWN_COMMAND_RECENT_MS &&
           !unknown_command_is_optional(entry->name);
}

void unknown_commands_add_info(const struct unknown_commands *table, int64_t now_ms, struct kv_fields *fields)
{
    char recent[RECENT_NAMES_MAX * (UNKNOWN_COMMAND_NAME_BYTES + 2)] = "";
    size_t len = 0, listed = 0;
    for (size_t i = 0; i <= table->named_count; i++) {
        const struct unknown_command *entry = i < table->named_count ? &table->named[i] : &table->other;
        fields_label(fields, "command", bytes_of(entry->count ? entry->name : OTHER));
        fields_counter(fields, "unknown_commands", entry->count, "Redis commands rejected because they do not exist.");
        fields_label_end(fields);
        if (is_needed(entry, now_ms) && listed++ < RECENT_NAMES_MAX)
            len += (size_t)snprintf(recent + len, sizeof recent - len, "%s%s", len ? ", " : "", entry->name);
    }
    if (len)
        fields_text(fields, "clients.unknown_commands", "%s%s", recent, listed > RECENT_NAMES_MAX ? " and more" : "");
}

#include "kvcore/resp/spec.h"

#include "kvcore/base/check.h"
#include "kvcore/resp/command.h"

#include <assert.h>
#include <ctype.h>
#include <stdio.h>

enum {
    BUCKETS = 512,
    QUOTED_BYTES_MAX = 128, /* of a client's arguments in an error reply */
};

static_assert(RESP_CMD_COUNT < UINT8_MAX, "a bucket holds a row number");

/* The abbreviations in command_list.h */
#define W  RESP_WRITE
#define R  RESP_READ
#define G  RESP_GROWS
#define F  RESP_FAST
#define A  RESP_ADMIN
#define N  RESP_NO_AUTH
#define L  RESP_LOADING
#define S  RESP_SENTINEL
#define SO RESP_SENTINEL_ONLY
#define C  RESP_CONTAINER
#define SC RESP_SCRIPT

const struct resp_spec resp_specs[RESP_CMD_COUNT] = {
#define X(symbol, name, arity, flags, first, last, step, executor, group, syntax, summary)                             \
    {RESP_CMD_##symbol, name, arity, flags, first, last, step, RESP_BY_##executor, group, syntax, summary},
    RESP_COMMAND_LIST(X)
#undef X
};

/* A hash table of the top-level commands, with linear probing. An entry is a row number plus 1. */
static uint8_t buckets[BUCKETS];

static inline size_t bucket_of(struct bytes name)
{
    const unsigned char *p = (const unsigned char *)name.data;
    return ((p[0] | 0x20) * 131u + (p[name.len / 2] | 0x20) * 31u + (p[name.len - 1] | 0x20) * 7u + name.len) % BUCKETS;
}

__attribute__((constructor)) static void fill_buckets(void)
{
    for (size_t id = 0; id < RESP_CMD_COUNT; id += 1 + resp_spec_subcommands(&resp_specs[id])) {
        const char *name = resp_specs[id].name;
        CHECK(!name[strspn(name, "abcdefghijklmnopqrstuvwxyz_")]); /* for resp_spec_is_named */
        size_t bucket = bucket_of(bytes_of(name));
        while (buckets[bucket])
            bucket = (bucket + 1) % BUCKETS;
        buckets[bucket] = (uint8_t)(id + 1);
    }
}

const struct resp_spec *resp_spec_find(struct bytes name)
{
    if (name.len == 0)
        return NULL;
    for (size_t bucket = bucket_of(name); buckets[bucket]; bucket = (bucket + 1) % BUCKETS)
        if (resp_spec_is_named(&resp_specs[buckets[bucket] - 1], name))
            return &resp_specs[buckets[bucket] - 1];
    return NULL;
}

size_t resp_spec_subcommands(const struct resp_spec *spec)
{
    size_t count = 0;
    while (spec->flags & RESP_CONTAINER && spec->id + count + 1 < RESP_CMD_COUNT && strchr(spec[count + 1].name, '|'))
        count++;
    return count;
}

const struct resp_spec *resp_spec_find_subcommand(const struct resp_spec *container, struct bytes name)
{
    for (size_t i = resp_spec_subcommands(container); i > 0; i--)
        if (resp_arg_is(name, container[i].name + strlen(container->name) + 1))
            return &container[i];
    return NULL;
}

size_t resp_spec_script_key_count(const struct resp_spec *spec, const struct bytes *args, size_t count)
{
    int64_t keys;
    bool is_valid =
        resp_parse_int(args[spec->first_key - 1], &keys) && (uint64_t)keys <= count - (size_t)spec->first_key;
    return is_valid ? (size_t)keys : 0;
}

static int quoted_len(struct bytes arg, size_t bytes_max) { return (int)(arg.len < bytes_max ? arg.len : bytes_max); }

static void write_unknown_subcommand(struct resp_writer *writer, const struct resp_spec *container, struct bytes name)
{
    char upper[32] = "";
    for (size_t i = 0; i < sizeof upper - 1 && container->name[i]; i++)
        upper[i] = (char)toupper(container->name[i]);
    resp_write_error(writer, "ERR unknown subcommand '%.*s'. Try %s HELP.", quoted_len(name, QUOTED_BYTES_MAX),
                     name.data, upper);
}

const struct resp_spec *resp_spec_resolve(const struct bytes *args, size_t count, bool is_sentinel,
                                          struct resp_writer *errors)
{
    const struct resp_spec *spec = resp_spec_find(args[0]);
    if (!spec || !resp_spec_is_served(spec, is_sentinel)) {
        if (errors)
            resp_write_unknown_command(errors, args, count);
        return NULL;
    }
    if (spec->flags & RESP_CONTAINER && count > 1) {
        const struct resp_spec *container = spec;
        spec = resp_spec_find_subcommand(container, args[1]);
        if (!spec || !resp_spec_is_served(spec, is_sentinel)) {
            if (errors)
                write_unknown_subcommand(errors, container, args[1]);
            return NULL;
        }
    }
    if (spec->arity > 0 ? count == (size_t)spec->arity : count >= (size_t)-spec->arity)
        return spec;
    if (errors)
        resp_write_arity_error(errors, spec);
    return NULL;
}

void resp_write_unknown_command(struct resp_writer *writer, const struct bytes *args, size_t count)
{
    char quoted[QUOTED_BYTES_MAX + sizeof "'' "] = "";
    for (size_t i = 1, len = 0; i < count && len < QUOTED_BYTES_MAX; i++)
        len += snprintf(quoted + len, sizeof quoted - len, "'%.*s' ", quoted_len(args[i], QUOTED_BYTES_MAX - len),
                        args[i].data);
    resp_write_error(writer, "ERR unknown command '%.*s', with args beginning with: %s",
                     quoted_len(args[0], QUOTED_BYTES_MAX), args[0].data, quoted);
}

void resp_write_arity_error(struct resp_writer *writer, const struct resp_spec *spec)
{
    resp_write_error(writer, "ERR wrong number of arguments for '%s' command", spec->name);
}

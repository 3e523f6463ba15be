/* Builds the requests `resp` and `resp_read` from text, and turns their replies into text. */
#ifndef KV_TESTS_SUPPORT_RESP_REQUEST_H
#define KV_TESTS_SUPPORT_RESP_REQUEST_H

#include "kvcore/base/error.h"
#include "kvcore/resp/command.h"
#include "kvcore/resp/spec.h"
#include "kvcore/rpc/request.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>

#include <cmocka.h>

/* The memory of the last request and reply. A zeroed struct is ready for use. */
struct resp_builder {
    struct buf words, commands, paths, tokens, reply;
};

static inline void resp_builder_close(struct resp_builder *builder)
{
    struct buf *bufs[] = {&builder->words, &builder->commands, &builder->paths, &builder->tokens, &builder->reply};
    for (size_t i = 0; i < sizeof bufs / sizeof *bufs; i++)
        buf_close(bufs[i]);
}

/* Splits at single spaces, so that two spaces enclose an empty argument. "#N" stands for N zero bytes. */
static inline size_t resp_builder_split(char *line, struct buf *args)
{
    static char zeros[4 << 20];
    args->len = 0;
    for (char *word; (word = strsep(&line, " "));) {
        struct bytes arg = word[0] == '#' ? bytes_make(zeros, strtoul(word + 1, NULL, 10)) : bytes_of(word);
        assert_int_equal(buf_append(args, &arg, sizeof arg), 0);
    }
    return args->len / sizeof(struct bytes);
}

/* `text` is one command, or "EXEC;COMMAND;COMMAND...". Keys are used as paths. Watched keys follow the word EXEC, and
 * have the tokens that resp_builder_keep_tokens has kept. */
static inline struct kv_request resp_build(struct resp_builder *builder, const char *text)
{
    struct kv_request request = {.op = KV_OP_RESP_READ};
    struct resp_writer writer = {.out = &builder->commands};
    struct buf list = {0};
    builder->words.len = builder->commands.len = builder->paths.len = 0;
    assert_int_equal(buf_append(&builder->words, text, strlen(text) + 1), 0);
    for (char *rest = builder->words.data, *line; (line = strsep(&rest, ";"));) {
        size_t count = resp_builder_split(line, &list);
        const struct bytes *args = (const struct bytes *)list.data;
        bool is_exec = resp_arg_is(args[0], "exec");
        const struct resp_spec *spec =
            is_exec ? &resp_specs[RESP_CMD_WATCH] : resp_spec_resolve(args, count, false, NULL);
        assert_non_null(spec);
        for (size_t i = 0; count > 1 && i < resp_spec_key_count(spec, args, count); i++) {
            struct kv_ref path = kv_ref_key(args[(size_t)spec->first_key + i * (size_t)spec->key_step]);
            assert_int_equal(buf_append(&builder->paths, &path, sizeof path), 0);
        }
        if (is_exec) {
            request.resp_flags = KV_RESP_EXEC;
            request.name = count > 1 ? buf_bytes(&builder->tokens) : (struct bytes){0};
        } else {
            resp_write_command(&writer, args, count);
        }
        request.op = spec->flags & RESP_WRITE ? KV_OP_RESP : request.op;
    }
    buf_close(&list);
    request.value = buf_bytes(&builder->commands);
    request.inodes = (const struct kv_ref *)builder->paths.data;
    request.inode_count = builder->paths.len / sizeof(struct kv_ref);
    return request;
}

/* Returns the reply with a space for each CRLF but the last, or the name of the request's error. */
static inline const char *resp_reply_text(struct resp_builder *builder, const struct kv_reply *reply)
{
    struct buf *text = &builder->reply;
    if (reply->error)
        return error_name(reply->error);
    text->len = 0;
    for (size_t i = 0; i < reply->count; i++)
        assert_int_equal(buf_append(text, reply->pieces[i].data, reply->pieces[i].len), 0);
    assert_int_equal(text->len, reply->bytes);
    size_t len = 0;
    for (size_t at = 0; at + 2 < text->len; at++) {
        bool is_crlf = text->data[at] == '\r' && text->data[at + 1] == '\n';
        text->data[len++] = is_crlf ? ' ' : text->data[at];
        at += is_crlf;
    }
    text->data[len] = '\0';
    return text->data;
}

/* `reply` must be that of WATCH. */
static inline void resp_builder_keep_tokens(struct resp_builder *builder, const struct kv_reply *reply)
{
    struct bytes bulk = kv_reply_bytes(reply);
    const char *start = (const char *)memchr(bulk.data, '\n', bulk.len) + 1;
    assert_int_equal(bulk.data[0], '$');
    builder->tokens.len = 0;
    assert_int_equal(buf_append(&builder->tokens, start, (size_t)(bulk.data + bulk.len - 2 - start)), 0);
}

#endif

/* Generates random requests and replies for every operation, and compares them with their decoded copies. */
#ifndef KV_TESTS_SUPPORT_MESSAGE_RANDOM_H
#define KV_TESTS_SUPPORT_MESSAGE_RANDOM_H

#include "kvcore/base/error.h"
#include "kvcore/rpc/message.h"
#include "tests/support/rng.h"

enum { POOL_BYTES = 70000, RANDOM_ITEMS_MAX = 40 };

struct random_message {
    struct rng rng;
    char pool[2 * POOL_BYTES]; /* random bytes in the first half, letters in the second */
    struct kv_ref inodes[RANDOM_ITEMS_MAX];
    struct bytes values[RANDOM_ITEMS_MAX];
    struct kv_entry entries[RANDOM_ITEMS_MAX];
    struct kv_field fields[RANDOM_ITEMS_MAX];
    struct kv_attr post_op_attrs[KV_POST_OP_MAX];
    char names[RANDOM_ITEMS_MAX][64];
};

static inline void random_message_start(struct random_message *random, const char *test)
{
    random->rng = rng_start(test);
    for (size_t i = 0; i < POOL_BYTES; i++) {
        random->pool[i] = (char)rng_next(&random->rng);
        random->pool[POOL_BYTES + i] = (char)('a' + rng_below(&random->rng, 26));
    }
}

/* Returns a short length or, occasionally, one at which the MessagePack header size changes. */
static inline size_t random_len(struct random_message *random)
{
    static const size_t edges[] = {0, 1, 15, 16, 31, 32, 255, 256, 65535, 65536};
    if (rng_below(&random->rng, 64) == 0)
        return edges[rng_below(&random->rng, 10)];
    return rng_below(&random->rng, 40);
}

static inline struct bytes random_bytes(struct random_message *random)
{
    size_t len = random_len(random), start = rng_below(&random->rng, POOL_BYTES - len);
    return bytes_make(random->pool + (rng_below(&random->rng, 2) ? POOL_BYTES : 0) + start, len);
}

/* Returns a number of random bit width. */
static inline uint64_t random_uint(struct random_message *random)
{
    return rng_next(&random->rng) >> rng_below(&random->rng, 64);
}

static inline int64_t random_int(struct random_message *random)
{
    int64_t value = (int64_t)(random_uint(random) >> 1);
    return rng_below(&random->rng, 2) ? -value - 1 : value;
}

static inline struct kv_ref random_ref(struct random_message *random)
{
    switch (rng_below(&random->rng, 3)) {
    case 0:
        return kv_ref_key(random_bytes(random));
    case 1:
        return kv_ref_id(random_uint(random));
    default:
        return kv_ref_name(random_uint(random), random_bytes(random));
    }
}

static inline void random_argument(struct random_message *random, char letter, struct kv_request *request)
{
    switch (letter) {
    case 'n':
        request->inode = random_ref(random);
        return;
    case 't':
        request->target = random_ref(random);
        return;
    case 'P':
    case 'N':
        request->inode_count = 1 + rng_below(&random->rng, RANDOM_ITEMS_MAX);
        request->inodes = random->inodes;
        request->values = letter == 'P' ? random->values : NULL;
        for (size_t i = 0; i < request->inode_count; i++) {
            random->inodes[i] = random_ref(random);
            random->values[i] = random_bytes(random);
        }
        return;
    case 'v':
        request->value = random_bytes(random);
        return;
    case 'x':
        request->name = random_bytes(random);
        return;
    case 'o':
    case 'c':
    case 'k':
    case 'D':
        request->offset = random_uint(random);
        return;
    case 'p':
        request->target_offset = random_uint(random);
        return;
    case 'l':
    case 'F':
        request->length = random_uint(random);
        return;
    case 'e':
        request->last = random_int(random);
        return;
    default:
        request->first = random_int(random);
        return;
    }
}

static inline enum kv_option random_option_set(struct random_message *random)
{
    enum kv_option high = rng_next(&random->rng);
    /* cppcheck-suppress shiftTooManyBits ; it takes every enum for an int */
    return high << 64 | rng_next(&random->rng);
}

static inline void random_options(struct random_message *random, struct kv_request *request)
{
    request->options = kv_op_info(request->op)->options & random_option_set(random);
    if (rng_below(&random->rng, 2))
        request->options = 0;
#define FILL_BOOL(field)
#define FILL_INT(field)    request->field = random_int(random);
#define FILL_UINT(field)   request->field = random_uint(random);
#define FILL_UINT32(field) request->field = (uint32_t)random_uint(random);
#define FILL_BYTES(field)  request->field = random_bytes(random);
#define X(symbol, word, type, field)                                                                                   \
    if (request->options & KV_OPT_##symbol) {                                                                          \
        FILL_##type(field)                                                                                             \
    }
    KV_OPTION_LIST(X)
#undef X
}

static inline void random_request(struct random_message *random, enum kv_op op, struct kv_request *ret_request)
{
    struct kv_request request = {.op = op};
    for (const char *letter = kv_op_info(op)->args; *letter; letter++)
        if (*letter != '?')
            random_argument(random, *letter, &request);
    random_options(random, &request);
    *ret_request = request;
}

static inline bool same_ref(const struct kv_ref *a, const struct kv_ref *b)
{
    return a->kind == b->kind && a->id == b->id && bytes_equal(a->name, b->name);
}

/* Compares all fields. Fields that the operation does not use are zero in both requests. */
static inline bool same_request(const struct kv_request *a, const struct kv_request *b)
{
    bool same = a->op == b->op && a->options == b->options && same_ref(&a->inode, &b->inode) &&
                same_ref(&a->target, &b->target) && a->inode_count == b->inode_count &&
                bytes_equal(a->value, b->value) && bytes_equal(a->name, b->name) && a->offset == b->offset &&
                a->length == b->length && a->target_offset == b->target_offset && a->if_version == b->if_version &&
                a->if_owner == b->if_owner && a->mode == b->mode && a->uid == b->uid && a->gid == b->gid &&
                a->limit == b->limit && a->rdev == b->rdev && a->size == b->size && a->atime_ns == b->atime_ns &&
                a->mtime_ns == b->mtime_ns && bytes_equal(a->after, b->after) && bytes_equal(a->groups, b->groups) &&
                !a->values == !b->values;
    for (size_t i = 0; same && i < a->inode_count; i++)
        same = same_ref(&a->inodes[i], &b->inodes[i]) && (!a->values || bytes_equal(a->values[i], b->values[i]));
    return same;
}

static inline struct kv_attr random_attr(struct random_message *random)
{
    bool leased = rng_below(&random->rng, 2);
    uint64_t id = random_uint(random);
    struct kv_attr attr = {
        .id = id ? id : 1, /* 0 is not a valid inode id */
        .version = random_uint(random),
        .mode = (uint32_t)random_uint(random),
        .uid = (uint32_t)random_uint(random),
        .gid = (uint32_t)random_uint(random),
        .nlink = (uint32_t)random_uint(random),
        .size = random_uint(random),
        .stored = random_uint(random),
        .atime_ns = random_int(random),
        .mtime_ns = random_int(random),
        .ctime_ns = random_int(random),
        .btime_ns = random_int(random),
        .rdev = random_uint(random),
        .expires_ns = random_int(random),
        .leased = leased,
        .no_xattrs = leased && rng_below(&random->rng, 2),
        .data_version = leased && rng_below(&random->rng, 2) ? random_uint(random) : 0,
        .watched = rng_below(&random->rng, 4) == 0,
        .has_tree_size = leased && rng_below(&random->rng, 2),
    };
    if (attr.has_tree_size) {
        attr.tree_size.entries = (uint32_t)random_uint(random);
        attr.tree_size.files = (uint32_t)random_uint(random);
        attr.tree_size.kib = (uint32_t)random_uint(random);
    }
    return attr;
}

static inline void random_map(struct random_message *random, struct kv_reply *reply)
{
    uint64_t section = 0;
    for (size_t i = 0; i < reply->count; i++) {
        section += rng_below(&random->rng, 2);
        snprintf(random->names[i], sizeof random->names[i], section % 3 ? "section%d.field%zu" : "%.0dfield%zu",
                 section % 3 ? (int)section : 0, i);
        random->fields[i] = (struct kv_field){.name = random->names[i]};
        if (rng_below(&random->rng, 2))
            random->fields[i].text = random_bytes(random);
        else
            random->fields[i].number = random_uint(random);
    }
    reply->fields = random->fields;
}

static inline void random_rows(struct random_message *random, struct kv_reply *reply)
{
    random_map(random, reply);
    for (size_t i = 0; i < reply->count; i++) {
        snprintf(random->names[i], sizeof random->names[i], "field%zu", i);
        random->fields[i].starts_row = i == 0 || rng_below(&random->rng, 3) == 0;
    }
}

static inline void random_entries(struct random_message *random, struct kv_reply *reply)
{
    for (size_t i = 0; i < reply->count; i++) {
        bool present = reply->kind != KV_REPLY_VALUES || rng_below(&random->rng, 4);
        random->entries[i] = (struct kv_entry){.present = present};
        if (present)
            random->entries[i].name = random_bytes(random);
        if (reply->shape == KV_ENTRY_COOKIE_ATTR)
            random->entries[i].cookie = random_uint(random);
        if (reply->shape != KV_ENTRY_NAME)
            random->entries[i].attr = random_attr(random);
    }
    reply->entries = random->entries;
}

static inline void random_pieces(struct random_message *random, struct kv_reply *reply)
{
    for (size_t i = 0; i < reply->count; i++) {
        random->values[i] = random_bytes(random);
        reply->bytes += random->values[i].len;
    }
    reply->pieces = random->values;
}

static inline void random_post_op_attrs(struct random_message *random, struct kv_reply *reply)
{
    reply->has_post_op = true;
    reply->post_op_attrs = rng_below(&random->rng, 4) ? random->post_op_attrs : NULL;
    reply->post_op_count = reply->post_op_attrs ? rng_below(&random->rng, KV_POST_OP_MAX + 1) : 0;
    for (size_t i = 0; i < reply->post_op_count; i++)
        random->post_op_attrs[i] = random_attr(random);
}

/* Generates a reply of the kind that the server sends for `op` with `options`. One in eight is an error. */
static inline void random_reply(struct random_message *random, enum kv_op op, enum kv_option options,
                                struct kv_reply *ret_reply)
{
    struct kv_reply reply = {.kind = kv_op_info(op)->reply};
    if (rng_below(&random->rng, 8) == 0) {
        kv_reply_fail(&reply, rng_below(&random->rng, 2) ? -ENOENT : KV_MOVED, "the number %d",
                      (int)random_int(random));
        reply.leased = rng_below(&random->rng, 2);
        *ret_reply = reply;
        return;
    }
    size_t count = rng_below(&random->rng, RANDOM_ITEMS_MAX + 1);
    switch (reply.kind) {
    case KV_REPLY_NIL:
        break;
    case KV_REPLY_BOOL:
        reply.uint = rng_below(&random->rng, 2);
        break;
    case KV_REPLY_UINT:
        reply.uint = random_uint(random);
        break;
    case KV_REPLY_INT:
        reply.integer = random_int(random);
        break;
    case KV_REPLY_ATTR:
        reply.attr = random_attr(random);
        break;
    case KV_REPLY_TEXT:
    case KV_REPLY_BYTES:
        reply.count = count;
        random_pieces(random, &reply);
        break;
    case KV_REPLY_ENTRIES:
    case KV_REPLY_VALUES:
        reply.count = count;
        if (op == KV_OP_READDIR)
            reply.shape = KV_ENTRY_COOKIE_ATTR;
        else if (options & KV_OPT_LONG)
            reply.shape = KV_ENTRY_ATTR;
        reply.is_last_page = op == KV_OP_READDIR && rng_below(&random->rng, 2);
        random_entries(random, &reply);
        break;
    case KV_REPLY_MAP:
        reply.count = count;
        random_map(random, &reply);
        break;
    case KV_REPLY_ROWS:
        reply.count = count;
        random_rows(random, &reply);
        break;
    }
    if (kv_op_has_post_op(op, options))
        random_post_op_attrs(random, &reply);
    *ret_reply = reply;
}

static inline bool same_pieces(const struct kv_reply *sent, const struct kv_reply *got)
{
    const char *at = kv_reply_bytes(got).data;
    for (size_t i = 0; i < sent->count; i++) {
        if (memcmp(at, sent->pieces[i].data, sent->pieces[i].len) != 0)
            return false;
        at += sent->pieces[i].len;
    }
    return got->count == 1 && got->bytes == sent->bytes && kv_reply_bytes(got).len == sent->bytes;
}

static inline bool same_attr(const struct kv_attr *a, const struct kv_attr *b)
{
    return memcmp(a, b, offsetof(struct kv_attr, leased)) == 0 && a->leased == b->leased &&
           a->no_xattrs == b->no_xattrs && a->data_version == b->data_version && a->watched == b->watched &&
           a->has_tree_size == b->has_tree_size && memcmp(&a->tree_size, &b->tree_size, sizeof a->tree_size) == 0;
}

static inline bool same_entries(const struct kv_reply *sent, const struct kv_reply *got)
{
    bool same = sent->count == got->count && sent->is_last_page == got->is_last_page;
    for (size_t i = 0; same && i < sent->count; i++) {
        const struct kv_entry *a = &sent->entries[i], *b = &got->entries[i];
        same = a->present == b->present && bytes_equal(a->name, b->name) && a->cookie == b->cookie &&
               (sent->shape == KV_ENTRY_NAME || same_attr(&a->attr, &b->attr));
    }
    return same;
}

static inline bool same_fields(const struct kv_reply *sent, const struct kv_reply *got)
{
    bool same = sent->count == got->count;
    for (size_t i = 0; same && i < sent->count; i++) {
        const struct kv_field *a = &sent->fields[i], *b = &got->fields[i];
        same = strcmp(a->name, b->name) == 0 && a->starts_row == b->starts_row && a->number == b->number &&
               !a->text.data == !b->text.data && bytes_equal(a->text, b->text);
    }
    return same;
}

static inline bool same_post_op_attrs(const struct kv_reply *sent, const struct kv_reply *got)
{
    bool same = sent->has_post_op == got->has_post_op && sent->post_op_count == got->post_op_count &&
                !sent->post_op_attrs == !got->post_op_attrs;
    for (size_t i = 0; same && i < sent->post_op_count; i++)
        same = same_attr(&sent->post_op_attrs[i], &got->post_op_attrs[i]);
    return same;
}

static inline bool same_reply(const struct kv_reply *sent, const struct kv_reply *got)
{
    if (sent->error || got->error)
        return sent->error == got->error && sent->leased == got->leased && strcmp(sent->text, got->text) == 0;
    if (sent->kind != got->kind || sent->shape != got->shape || !same_post_op_attrs(sent, got))
        return false;
    switch (sent->kind) {
    case KV_REPLY_NIL:
        return true;
    case KV_REPLY_BOOL:
    case KV_REPLY_UINT:
    case KV_REPLY_INT:
        return sent->uint == got->uint;
    case KV_REPLY_ATTR:
        return same_attr(&sent->attr, &got->attr);
    case KV_REPLY_TEXT:
    case KV_REPLY_BYTES:
        return same_pieces(sent, got);
    case KV_REPLY_ENTRIES:
    case KV_REPLY_VALUES:
        return same_entries(sent, got);
    case KV_REPLY_MAP:
    case KV_REPLY_ROWS:
        return same_fields(sent, got);
    }
    return false;
}

#endif

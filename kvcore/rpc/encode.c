/* Encodes requests; replies are encoded in encode_reply.c. Parameters are written in the order given in op_list.h.
 *
 * The maximum size of the message is reserved first, so that it can be written without bounds checks.
 */
#include "kvcore/rpc/message.h"
#include "kvcore/rpc/request_strings.h"
#include "kvcore/rpc/writer.h"

enum {
    REF_BYTES = 3 * WRITER_HEADER_BYTES,                       /* without the name */
    ENVELOPE_BYTES = 6 * WRITER_HEADER_BYTES + 16,             /* includes the operation's name */
    OPTION_BYTES = 2 * WRITER_HEADER_BYTES + 16,               /* includes the option's name */
    ARGUMENTS_BYTES = 2 * REF_BYTES + 4 * WRITER_HEADER_BYTES, /* all arguments except the lists N and P */
};

static uint64_t max_encoded_bytes(const struct kv_request *request)
{
    uint64_t bytes = ENVELOPE_BYTES + ARGUMENTS_BYTES + WRITER_HEADER_BYTES;
    bytes += kv_option_count(request->options) * OPTION_BYTES;
    bytes += kv_request_string_bytes(request);
    for (size_t i = 0; i < request->inode_count; i++)
        bytes += REF_BYTES + request->inodes[i].name.len +
                 (request->values ? WRITER_HEADER_BYTES + request->values[i].len : 0);
    return bytes;
}

static void write_ref(struct writer *writer, const struct kv_ref *ref)
{
    switch (ref->kind) {
    case KV_REF_KEY:
        writer_name(writer, ref->name);
        return;
    case KV_REF_ID:
        writer_uint64(writer, ref->id);
        return;
    case KV_REF_NAME:
        writer_array(writer, 2);
        writer_uint64(writer, ref->id);
        writer_name(writer, ref->name);
        return;
    }
}

static void write_argument(struct writer *writer, const struct kv_request *request, char letter)
{
    switch (letter) {
    case 'n':
        write_ref(writer, &request->inode);
        return;
    case 't':
        write_ref(writer, &request->target);
        return;
    case 'v':
        writer_value(writer, request->value);
        return;
    case 'x':
        writer_name(writer, request->name);
        return;
    case 'o':
        writer_uint64(writer, request->offset);
        return;
    case 'p':
        writer_uint64(writer, request->target_offset);
        return;
    case 'l':
        writer_uint64(writer, request->length);
        return;
    case 'c':
        writer_uint64(writer, request->cookie);
        return;
    case 'b':
        writer_int64(writer, request->first);
        return;
    case 'e':
        writer_int64(writer, request->last);
        return;
    case 'd':
        writer_int64(writer, request->delta);
        return;
    case 'k':
        writer_uint64(writer, request->ticket);
        return;
    case 'D':
        writer_uint64(writer, request->database);
        return;
    case 'F':
        writer_uint64(writer, request->resp_flags);
        return;
    default: /* 'm' */
        writer_int64(writer, request->ttl_ms);
        return;
    }
}

static void write_inodes(struct writer *writer, const struct kv_request *request, bool with_values)
{
    for (size_t i = 0; i < request->inode_count; i++) {
        write_ref(writer, &request->inodes[i]);
        if (with_values)
            writer_value(writer, request->values[i]);
    }
}

static void write_option(struct writer *writer, const struct kv_request *request, unsigned bit)
{
    switch (bit) {
#define WRITE_BOOL(field)   writer_true(writer)
#define WRITE_INT(field)    writer_int64(writer, request->field)
#define WRITE_UINT(field)   writer_uint64(writer, request->field)
#define WRITE_UINT32(field) writer_uint64(writer, request->field)
#define WRITE_BYTES(field)  writer_value(writer, request->field)
#define X(symbol, name, type, field)                                                                                   \
    case KV_OPT_BIT_##symbol:                                                                                          \
        writer_text(writer, bytes_make(name, sizeof(name) - 1));                                                       \
        WRITE_##type(field);                                                                                           \
        return;
        KV_OPTION_LIST(X)
#undef X
#undef WRITE_BOOL
#undef WRITE_INT
#undef WRITE_UINT
#undef WRITE_UINT32
#undef WRITE_BYTES
    }
}

/* Returns the number of parameters for an argument string of op_list.h. */
static size_t argument_count(const char *args, size_t inode_count)
{
    size_t count = 0;
    for (; *args; args++)
        count += *args == 'N' ? inode_count : *args == 'P' ? 2 * inode_count : *args != '?';
    return count;
}

static int encode(struct buf *out, enum message_type type, uint32_t id, const struct kv_request *request)
{
    const struct kv_op_info *info = kv_op_info(request->op);
    CHECK(!(request->options & ~KV_ALL_OPTIONS));
    if (request->inode_count > REFS_MAX)
        return -E2BIG;
    struct writer writer;
    int rc = writer_begin(&writer, out, max_encoded_bytes(request));
    if (rc < 0)
        return rc;

    writer_array(&writer, type == MESSAGE_REQUEST ? 4 : 3);
    writer_uint32(&writer, type);
    if (type == MESSAGE_REQUEST)
        writer_uint32(&writer, id);
    writer_text(&writer, bytes_of(info->name));

    /* The options are one more argument, so a request without any saves their map. */
    writer_array(&writer, argument_count(info->args, request->inode_count) + (request->options != 0));
    for (const char *letter = info->args; *letter; letter++) {
        if (*letter == 'N' || *letter == 'P')
            write_inodes(&writer, request, *letter == 'P');
        else if (*letter != '?')
            write_argument(&writer, request, *letter);
    }

    if (request->options) {
        writer_map(&writer, kv_option_count(request->options));
        for (enum kv_option bits = request->options; bits; bits &= bits - 1)
            write_option(&writer, request, kv_option_first_bit(bits));
    }
    writer_end(&writer, out);
    return 0;
}

int encode_request(struct buf *out, uint32_t id, const struct kv_request *request)
{
    return encode(out, MESSAGE_REQUEST, id, request);
}

int encode_notification(struct buf *out, const struct kv_request *request)
{
    return encode(out, MESSAGE_NOTIFICATION, 0, request);
}

int encode_notification_start(struct buf *out, enum kv_op op, struct bytes start, size_t rest_bytes)
{
    const struct kv_op_info *info = kv_op_info(op);
    CHECK(strcmp(info->args, "v") == 0);
    struct writer writer;
    int rc = writer_begin(&writer, out, ENVELOPE_BYTES + start.len + rest_bytes);
    if (rc < 0)
        return rc;
    writer_array(&writer, 3);
    writer_uint32(&writer, MESSAGE_NOTIFICATION);
    writer_text(&writer, bytes_of(info->name));
    writer_array(&writer, 1);
    writer_bin(&writer, start.len + rest_bytes);
    writer_bytes(&writer, start);
    writer_end(&writer, out);
    return 0;
}

/* Encodes replies: `[1, msgid, error, result]`.
 *
 * The pieces of a value are appended directly to `out`, so its bytes are copied only once before they reach the socket.
 * Most replies are a single number, which costs one reservation and a few stores.
 */
#include "kvcore/base/liveness.h"
#include "kvcore/rpc/cause.h"
#include "kvcore/rpc/message.h"
#include "kvcore/rpc/writer.h"

enum {
    ENVELOPE_BYTES = 4 * WRITER_HEADER_BYTES,
    ATTR_FIELDS = 14,
    ATTR_BYTES = (10 + ATTR_FIELDS) * WRITER_HEADER_BYTES, /* includes the optional fields */
    ENTRY_BYTES = 3 * WRITER_HEADER_BYTES,                 /* without the name and the attributes */
    /* The headers of a field: its key, its value, and possibly the map of its section. */
    FIELD_BYTES = 3 * WRITER_HEADER_BYTES,
};

static void write_envelope(struct writer *writer, uint32_t id)
{
    writer_array(writer, 4);
    writer_uint32(writer, MESSAGE_RESPONSE);
    writer_uint32(writer, id);
}

/* `cause` is NULL to omit the cause. */
static int encode_error(struct buf *out, uint32_t id, const struct kv_reply *reply, const char *cause)
{
    char escaped[ERROR_TEXT_BYTES]; /* a str must be valid UTF-8, and not every text comes from kv_reply_fail */
    utf8_escape_message(strcpy(escaped, reply->text), sizeof escaped);
    struct bytes text = bytes_of(escaped), code = bytes_of(error_name(reply->error));
    struct writer writer;
    int rc = writer_begin(&writer, out,
                          ENVELOPE_BYTES + 7 * WRITER_HEADER_BYTES + code.len + text.len + reply->primary.len +
                              (cause ? strlen(cause) : 0));
    if (rc < 0)
        return rc;
    write_envelope(&writer, id);
    writer_array(&writer, cause ? 5 : reply->routing_version ? 4 : 3);
    writer_text(&writer, code);
    writer_text(&writer, text);
    if (reply->leased)
        writer_text(&writer, bytes_of("leased"));
    else if (reply->error == KV_MOVED && reply->primary.len)
        writer_text(&writer, reply->primary);
    else if (reply->error == KV_DETOUR)
        writer_name(&writer, reply->primary);
    else
        writer_nil(&writer);
    if (reply->routing_version || cause)
        writer_uint64(&writer, reply->routing_version);
    if (cause)
        writer_text(&writer, bytes_of(cause));
    writer_nil(&writer);
    writer_end(&writer, out);
    return 0;
}

static void write_attr(struct writer *writer, const struct kv_attr *attr)
{
    bool has_data_version = attr->leased && attr->data_version;
    bool has_tree_size = attr->leased && attr->has_tree_size;
    bool has_no_xattrs = attr->leased && attr->no_xattrs;
    bool has_digest = attr->leased && !has_no_xattrs && kv_xattr_digest_is_present(attr->xattr_digest);
    size_t leased_fields = attr->leased + has_no_xattrs + has_digest + has_data_version + has_tree_size;

    writer_array(writer, ATTR_FIELDS + leased_fields + attr->watched);
    writer_uint64(writer, attr->id);
    writer_uint64(writer, attr->version);
    writer_uint32(writer, attr->mode);
    writer_uint32(writer, attr->uid);
    writer_uint32(writer, attr->gid);
    writer_uint32(writer, attr->nlink);
    writer_uint64(writer, attr->size);
    writer_uint64(writer, attr->stored);
    writer_int64(writer, attr->atime_ns);
    writer_int64(writer, attr->mtime_ns);
    writer_int64(writer, attr->ctime_ns);
    writer_int64(writer, attr->btime_ns);
    writer_uint64(writer, attr->rdev);
    writer_int64(writer, attr->expires_ns);

    if (attr->leased)
        writer_true(writer);
    if (has_no_xattrs)
        writer_true(writer);
    if (has_digest) {
        writer_bin(writer, sizeof attr->xattr_digest.words);
        writer_bytes(writer, bytes_make((const char *)attr->xattr_digest.words, sizeof attr->xattr_digest.words));
    }
    if (has_data_version)
        writer_uint64(writer, attr->data_version);
    if (has_tree_size) {
        writer_array(writer, 3);
        writer_uint32(writer, attr->tree_size.entries);
        writer_uint32(writer, attr->tree_size.files);
        writer_uint32(writer, attr->tree_size.kib);
    }
    if (attr->watched)
        writer_nil(writer);
}

static void write_entry(struct writer *writer, enum kv_entry_shape shape, const struct kv_entry *entry)
{
    if (shape != KV_ENTRY_NAME)
        writer_array(writer, shape == KV_ENTRY_ATTR ? 2 : 3);
    writer_name(writer, entry->name);
    if (shape == KV_ENTRY_COOKIE_ATTR)
        writer_uint64(writer, entry->cookie);
    if (shape != KV_ENTRY_NAME)
        write_attr(writer, &entry->attr);
}

/* Writes a text, a value, [attributes, value] or [attributes, descendants, value]. */
static int encode_pieces(struct buf *out, uint32_t id, const struct kv_reply *reply)
{
    struct writer writer;
    size_t descendants = reply->kind == KV_REPLY_ATTR ? reply->descendant_count : 0;
    uint64_t max_bytes = ENVELOPE_BYTES + ATTR_BYTES + 2 * WRITER_HEADER_BYTES + reply->bytes;
    for (size_t i = 0; i < descendants; i++)
        max_bytes += ENTRY_BYTES + ATTR_BYTES + reply->entries[i].name.len;
    int rc = writer_begin(&writer, out, max_bytes);
    if (rc < 0)
        return rc;
    write_envelope(&writer, id);
    writer_nil(&writer);
    if (reply->kind == KV_REPLY_ATTR) {
        writer_array(&writer, descendants ? 3 : 2);
        write_attr(&writer, &reply->attr);
        if (descendants)
            writer_array(&writer, descendants);
        for (size_t i = 0; i < descendants; i++)
            write_entry(&writer, KV_ENTRY_ATTR, &reply->entries[i]);
    }
    if (reply->kind == KV_REPLY_TEXT)
        writer_str(&writer, reply->bytes);
    else
        writer_bin(&writer, reply->bytes);
    uint64_t left = reply->bytes;
    for (size_t i = 0; i < reply->count; i++) {
        CHECK(reply->pieces[i].len <= left);
        left -= reply->pieces[i].len;
        writer_bytes(&writer, reply->pieces[i]);
        if (left)
            liveness_report(reply->pieces[i].len);
    }
    CHECK(left == 0);
    writer_end(&writer, out);
    return 0;
}

static int encode_entries(struct buf *out, uint32_t id, const struct kv_reply *reply)
{
    bool values = reply->kind == KV_REPLY_VALUES, plain = values || reply->shape == KV_ENTRY_NAME;
    if (reply->count > (plain ? REFS_MAX : LISTING_MAX))
        return -E2BIG;
    bool marks_end = !plain && reply->shape == KV_ENTRY_COOKIE_ATTR && reply->is_last_page;
    uint64_t max_bytes =
        ENVELOPE_BYTES + 2 * WRITER_HEADER_BYTES + reply->count * (ENTRY_BYTES + (plain ? 0 : ATTR_BYTES));
    for (size_t i = 0; i < reply->count; i++)
        max_bytes += reply->entries[i].name.len;
    struct writer writer;
    int rc = writer_begin(&writer, out, max_bytes);
    if (rc < 0)
        return rc;
    write_envelope(&writer, id);
    writer_nil(&writer);
    writer_array(&writer, reply->count + marks_end);
    for (size_t i = 0; i < reply->count; i++) {
        if (!values)
            write_entry(&writer, reply->shape, &reply->entries[i]);
        else if (reply->entries[i].present)
            writer_value(&writer, reply->entries[i].name);
        else
            writer_nil(&writer);
        liveness_report(reply->entries[i].name.len);
    }
    if (marks_end)
        writer_nil(&writer);
    writer_end(&writer, out);
    return 0;
}

/* Returns the section of "section.field". Its data is NULL if the name has no section. */
static struct bytes section_of(const struct kv_field *field)
{
    const char *dot = strchr(field->name, '.');
    return dot ? bytes_make(field->name, (size_t)(dot - field->name)) : (struct bytes){0};
}

/* Returns the number of consecutive fields from `at` that share its section, or 1 for a field without a section. */
static size_t section_len(const struct kv_reply *reply, size_t at)
{
    struct bytes section = section_of(&reply->fields[at]);
    size_t end = at + 1;
    if (section.data)
        while (end < reply->count && section_of(&reply->fields[end]).data &&
               bytes_equal(section_of(&reply->fields[end]), section))
            end++;
    return end - at;
}

static void write_field(struct writer *writer, const char *name, const struct kv_field *field)
{
    writer_name(writer, bytes_of(name));
    if (field->text.data)
        writer_name(writer, field->text);
    else
        writer_uint64(writer, field->number);
}

/* Writes a map. Adjacent fields of one section become a map within it. */
static int encode_map(struct buf *out, uint32_t id, const struct kv_reply *reply)
{
    uint64_t max_bytes = ENVELOPE_BYTES + WRITER_HEADER_BYTES;
    size_t keys = 0;
    for (size_t at = 0; at < reply->count; at++)
        max_bytes += 2 * FIELD_BYTES + strlen(reply->fields[at].name) + reply->fields[at].text.len;
    for (size_t at = 0; at < reply->count; at += section_len(reply, at))
        keys++;
    struct writer writer;
    int rc = writer_begin(&writer, out, max_bytes);
    if (rc < 0)
        return rc;
    write_envelope(&writer, id);
    writer_nil(&writer);
    writer_map(&writer, keys);
    for (size_t at = 0; at < reply->count;) {
        const struct kv_field *field = &reply->fields[at];
        struct bytes section = section_of(field);
        size_t end = at + section_len(reply, at);
        if (section.data) {
            writer_name(&writer, section);
            writer_map(&writer, end - at);
        }
        for (; at < end; at++)
            write_field(&writer, reply->fields[at].name + (section.data ? section.len + 1 : 0), &reply->fields[at]);
    }
    writer_end(&writer, out);
    return 0;
}

/* Writes an array of maps. */
static int encode_rows(struct buf *out, uint32_t id, const struct kv_reply *reply)
{
    uint64_t max_bytes = ENVELOPE_BYTES + WRITER_HEADER_BYTES;
    size_t rows = 0;
    for (size_t i = 0; i < reply->count; i++) {
        max_bytes += FIELD_BYTES + strlen(reply->fields[i].name) + reply->fields[i].text.len;
        rows += reply->fields[i].starts_row;
    }
    struct writer writer;
    int rc = writer_begin(&writer, out, max_bytes);
    if (rc < 0)
        return rc;
    write_envelope(&writer, id);
    writer_nil(&writer);
    writer_array(&writer, rows);
    for (size_t at = 0, end; at < reply->count; at = end) {
        CHECK(reply->fields[at].starts_row);
        for (end = at + 1; end < reply->count && !reply->fields[end].starts_row;)
            end++;
        writer_map(&writer, end - at);
        for (size_t i = at; i < end; i++)
            write_field(&writer, reply->fields[i].name, &reply->fields[i]);
    }
    writer_end(&writer, out);
    return 0;
}

static void write_post_op_attrs(struct writer *writer, const struct kv_reply *reply)
{
    if (!reply->post_op_attrs) {
        writer_nil(writer);
        return;
    }
    writer_array(writer, reply->post_op_count);
    for (size_t i = 0; i < reply->post_op_count; i++)
        write_attr(writer, &reply->post_op_attrs[i]);
}

static int encode_scalar(struct buf *out, uint32_t id, const struct kv_reply *reply)
{
    struct writer writer;
    CHECK(!reply->post_op_attrs || reply->post_op_count <= KV_POST_OP_MAX);
    int rc = writer_begin(&writer, out,
                          ENVELOPE_BYTES + ATTR_BYTES + (reply->has_post_op ? (1 + KV_POST_OP_MAX) * ATTR_BYTES : 0));
    if (rc < 0)
        return rc;
    write_envelope(&writer, id);
    writer_nil(&writer);
    if (reply->has_post_op)
        writer_array(&writer, 2);
    switch (reply->kind) {
    case KV_REPLY_BOOL:
        if (reply->uint)
            writer_true(&writer);
        else
            writer_false(&writer);
        break;
    case KV_REPLY_UINT:
        writer_uint64(&writer, reply->uint);
        break;
    case KV_REPLY_INT:
        writer_int64(&writer, reply->integer);
        break;
    case KV_REPLY_ATTR:
        write_attr(&writer, &reply->attr);
        break;
    default: /* KV_REPLY_NIL */
        writer_nil(&writer);
        break;
    }
    if (reply->has_post_op)
        write_post_op_attrs(&writer, reply);
    writer_end(&writer, out);
    return 0;
}

int encode_reply_for(struct buf *out, uint32_t id, const struct kv_reply *reply, bool reads_causes)
{
    if (reply->error)
        return encode_error(out, id, reply, reads_causes && reply->cause ? cause_name(reply->cause) : NULL);
    switch (reply->kind) {
    case KV_REPLY_TEXT:
    case KV_REPLY_BYTES:
        return encode_pieces(out, id, reply);
    case KV_REPLY_ENTRIES:
    case KV_REPLY_VALUES:
        return encode_entries(out, id, reply);
    case KV_REPLY_MAP:
        return encode_map(out, id, reply);
    case KV_REPLY_ROWS:
        return encode_rows(out, id, reply);
    case KV_REPLY_ATTR:
        return reply->count || reply->descendant_count ? encode_pieces(out, id, reply) : encode_scalar(out, id, reply);
    default:
        return encode_scalar(out, id, reply);
    }
}

int encode_reply(struct buf *out, uint32_t id, const struct kv_reply *reply)
{
    return encode_reply_for(out, id, reply, false);
}

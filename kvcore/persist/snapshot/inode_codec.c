/* See "Inode records" in docs/dev/formats.md for the layout. The two enums below are its two bitmaps, and list
 * the optional fields in the order in which they are encoded.
 */
#include "kvcore/persist/snapshot/inode_codec.h"

#include "kvcore/base/limits.h"
#include "kvcore/tree/tree.h"

enum delta_field {
    DELTA_ID = 1 << 0, /* the id is not the previous id plus 1 */
    DELTA_MODE = 1 << 1,
    DELTA_OWNER = 1 << 2,   /* uid, gid */
    DELTA_VERSION = 1 << 3, /* relative to the previous inode's version */
    DELTA_MTIME = 1 << 4,   /* relative to the previous inode's mtime */
    DELTA_BTIME = 1 << 5,   /* relative to this inode's mtime */
    DELTA_DIR = 1 << 6,
    DELTA_EXTRA = 1 << 7,
};

enum extra_field {
    EXTRA_TIMES = 1 << 0,   /* ctime relative to mtime, and atime relative to btime */
    EXTRA_EXPIRES = 1 << 1, /* ns since 1970 */
    EXTRA_HOLDS = 1 << 2,
    EXTRA_NAMES = 1 << 3, /* the number of names, if it is not one */
    EXTRA_ROPE = 1 << 4,  /* the value's length; the value follows in chunks */
    EXTRA_XATTRS = 1 << 5,
    EXTRA_UNNAMED = 1 << 6, /* no field: the inode has never had a name (O_TMPFILE) */
    EXTRA_ALL = (1 << 7) - 1,
};

enum { VARINTS_MAX = 20 }; /* upper bound on the varints of one inode, excluding names and xattrs */

/* --- encoding --- */

static char *put_difference(char *at, uint64_t now, uint64_t before)
{
    return put_varint(at, zigzag((int64_t)(now - before)));
}

static char *put_bytes(char *at, struct bytes bytes)
{
    at = put_varint(at, bytes.len);
    if (bytes.len)
        memcpy(at, bytes.data, bytes.len);
    return at + bytes.len;
}

size_t inode_codec_bytes_max(const struct inode *inode)
{
    size_t bytes = 3 + VARINTS_MAX * VARINT_BYTES_MAX + NAME_BYTES_MAX + CODEC_VALUE_BYTES_MAX, at = 0;
    struct bytes name, value;
    while (inode_next_xattr(inode, &at, &name, &value))
        bytes += name.len + value.len + 2 * VARINT_BYTES_MAX;
    return inode_embeds_name(inode) ? bytes : bytes + CODEC_NAMES_MAX * CODEC_NAME_BYTES_MAX;
}

/* Returns the bitmap of the fields that the decoder cannot predict. Each test mirrors a default in get_delta. */
static unsigned delta_fields(const struct inode_codec_base *base, const struct inode_record *record, unsigned extra)
{
    unsigned delta = extra ? DELTA_EXTRA : 0;
    delta |= record->id != base->id + 1 ? DELTA_ID : 0;
    delta |= record->mode != base->mode ? DELTA_MODE : 0;
    delta |= record->uid != base->uid || record->gid != base->gid ? DELTA_OWNER : 0;
    delta |= record->version != base->version ? DELTA_VERSION : 0;
    delta |= record->mtime_ns != base->mtime_ns ? DELTA_MTIME : 0;
    delta |= record->btime_ns != record->mtime_ns ? DELTA_BTIME : 0;

    /* With several names, each is encoded together with its directory (put_links). */
    delta |= record->name_count == 1 && record->dir != base->dir ? DELTA_DIR : 0;
    return delta;
}

static unsigned extra_fields(const struct inode_record *record)
{
    unsigned extra = 0;
    extra |= record->ctime_ns != record->mtime_ns || record->atime_ns != record->btime_ns ? EXTRA_TIMES : 0;
    extra |= record->expires_ns != INT64_MAX ? EXTRA_EXPIRES : 0;
    extra |= record->holds ? EXTRA_HOLDS : 0;
    extra |= record->name_count != 1 ? EXTRA_NAMES : 0;
    extra |= record->is_rope ? EXTRA_ROPE : 0;
    extra |= record->has_xattrs ? EXTRA_XATTRS : 0;
    extra |= record->is_tmpfile ? EXTRA_UNNAMED : 0;
    return extra;
}

static void set_base(struct inode_codec_base *base, const struct inode_record *record)
{
    base->id = record->id;
    base->version = record->version;
    base->mtime_ns = record->mtime_ns;
    base->mode = record->mode;
    base->uid = record->uid;
    base->gid = record->gid;
    if (record->name_count == 1)
        base->dir = record->dir;
}

static char *put_delta(char *at, unsigned delta, const struct inode_codec_base *base, const struct inode_record *record)
{
    if (delta & DELTA_ID)
        at = put_id(at, record->id);
    if (delta & DELTA_MODE)
        at = put_varint(at, record->mode);
    if (delta & DELTA_OWNER)
        at = put_varint(put_varint(at, record->uid), record->gid);
    if (delta & DELTA_VERSION)
        at = put_difference(at, record->version, base->version);
    if (delta & DELTA_MTIME)
        at = put_difference(at, (uint64_t)record->mtime_ns, (uint64_t)base->mtime_ns);
    if (delta & DELTA_BTIME)
        at = put_difference(at, (uint64_t)record->btime_ns, (uint64_t)record->mtime_ns);
    if (delta & DELTA_DIR)
        at = put_id(at, record->dir);
    return record->name_count == 1 ? put_bytes(at, record->name) : at;
}

static char *put_links(char *at, const struct inode_link **next, uint64_t count)
{
    const struct inode_link *link = *next;
    for (; count; count--, link = link->next)
        at = put_bytes(put_id(at, link->dentry.dir->id), dentry_name(&link->dentry));
    *next = link;
    return at;
}

static char *put_extra(char *at, unsigned extra, const struct inode_record *record)
{
    if (extra & EXTRA_TIMES) {
        at = put_difference(at, (uint64_t)record->ctime_ns, (uint64_t)record->mtime_ns);
        at = put_difference(at, (uint64_t)record->atime_ns, (uint64_t)record->btime_ns);
    }
    if (extra & EXTRA_EXPIRES)
        at = put_varint(at, zigzag(record->expires_ns));
    if (extra & EXTRA_HOLDS)
        at = put_varint(at, record->holds);
    if (extra & EXTRA_NAMES)
        at = put_varint(at, record->name_count);
    return extra & EXTRA_ROPE ? put_varint(at, record->size) : at;
}

static char *put_xattrs(char *at, const struct inode *inode)
{
    struct bytes name, value;
    uint64_t count = 0;
    for (size_t i = 0; inode_next_xattr(inode, &i, &name, &value);)
        count++;
    at = put_varint(at, count);
    for (size_t i = 0; inode_next_xattr(inode, &i, &name, &value);)
        at = put_bytes(put_bytes(at, name), value);
    return at;
}

char *inode_codec_put(char *at, struct inode_codec_base *base, const struct inode *inode,
                      const struct inode_record *record, const struct inode_link **ret_next)
{
    unsigned extra = extra_fields(record), delta = delta_fields(base, record, extra);
    *ret_next = extra & EXTRA_NAMES && record->name_count ? inode_ext(inode)->links : NULL;
    *at++ = CODEC_INODE;
    *at++ = (char)delta;
    if (extra)
        *at++ = (char)extra;
    at = put_delta(at, delta, base, record);
    at = put_extra(at, extra, record);
    if (inode_mode_has_rdev(record->mode))
        at = put_varint(at, record->rdev);
    else if (inode_mode_has_value(record->mode) && !record->is_rope)
        at = put_bytes(at, record->value);
    set_base(base, record);
    if (*ret_next)
        at = put_links(at, ret_next, record->name_count < CODEC_NAMES_MAX ? record->name_count : CODEC_NAMES_MAX);
    return extra & EXTRA_XATTRS ? put_xattrs(at, inode) : at;
}

char *inode_codec_put_names(char *at, const struct inode_link **next)
{
    uint64_t count = 0;
    for (const struct inode_link *link = *next; link && count < CODEC_NAMES_MAX; link = link->next)
        count++;
    *at++ = CODEC_NAMES;
    return put_links(put_varint(at, count), next, count);
}

char *inode_codec_put_chunk_header(char *at, uint64_t id, uint64_t number, size_t length)
{
    *at++ = CODEC_CHUNK;
    return put_varint(put_varint(put_id(at, id), number), length);
}

char *inode_codec_put_extent(char *at, uint64_t id, const struct cold_extent *extent)
{
    char encoded[EXTENT_ENCODED_BYTES_MAX];
    size_t length = (size_t)(cold_extent_encode(encoded, extent) - encoded);
    char *data = inode_codec_put_chunk_header(at, id, 0, length);
    *at = CODEC_EXTENT;
    return mempcpy(data, encoded, length);
}

/* --- decoding --- */

static int64_t get_difference(struct decode *decode, int64_t before)
{
    return (int64_t)((uint64_t)before + (uint64_t)unzigzag(decode_varint(decode)));
}

static uint8_t get_byte(struct decode *decode)
{
    if (decode->at < decode->end)
        return (uint8_t)*decode->at++;
    decode->bad = true;
    return 0;
}

unsigned inode_codec_get_kind(struct decode *decode)
{
    if (decode->bad || decode->at == decode->end)
        return 0;
    uint8_t kind = get_byte(decode);
    if (kind < CODEC_INODE || kind > CODEC_EXTENT)
        decode->bad = true;
    return decode->bad ? 0 : kind;
}

static void get_delta(struct decode *decode, unsigned delta, const struct inode_codec_base *base, bool one_name,
                      struct inode_record *record)
{
    record->id = delta & DELTA_ID ? decode_id(decode) : base->id + 1;
    record->mode = delta & DELTA_MODE ? (uint32_t)decode_varint_to(decode, UINT16_MAX) : base->mode;
    record->uid = base->uid;
    record->gid = base->gid;
    if (delta & DELTA_OWNER) {
        record->uid = (uint32_t)decode_varint_to(decode, UINT32_MAX);
        record->gid = (uint32_t)decode_varint_to(decode, UINT32_MAX);
    }
    record->version = base->version;
    if (delta & DELTA_VERSION)
        record->version = (uint64_t)get_difference(decode, (int64_t)base->version);
    record->mtime_ns = delta & DELTA_MTIME ? get_difference(decode, base->mtime_ns) : base->mtime_ns;
    record->btime_ns = delta & DELTA_BTIME ? get_difference(decode, record->mtime_ns) : record->mtime_ns;
    record->dir = delta & DELTA_DIR ? decode_id(decode) : base->dir;
    if (one_name)
        record->name = decode_bytes(decode);
}

static void get_extra(struct decode *decode, unsigned extra, struct inode_record *record)
{
    record->ctime_ns = record->mtime_ns;
    record->atime_ns = record->btime_ns;
    if (extra & EXTRA_TIMES) {
        record->ctime_ns = get_difference(decode, record->mtime_ns);
        record->atime_ns = get_difference(decode, record->btime_ns);
    }
    record->expires_ns = extra & EXTRA_EXPIRES ? unzigzag(decode_varint(decode)) : INT64_MAX;
    record->holds = extra & EXTRA_HOLDS ? (uint32_t)decode_varint_to(decode, UINT32_MAX) : 0;
    record->name_count = extra & EXTRA_NAMES ? decode_varint_to(decode, LINKS_MAX) : 1;
    record->size = extra & EXTRA_ROPE ? decode_varint_to(decode, VALUE_BYTES_MAX) : 0;
    record->is_rope = extra & EXTRA_ROPE;
    record->has_xattrs = extra & EXTRA_XATTRS;
    record->is_tmpfile = extra & EXTRA_UNNAMED;
}

void inode_codec_get(struct decode *decode, struct inode_codec_base *base, struct inode_record *ret_record)
{
    unsigned delta = get_byte(decode), extra = delta & DELTA_EXTRA ? get_byte(decode) : 0;
    get_delta(decode, delta, base, !(extra & EXTRA_NAMES), ret_record);
    get_extra(decode, extra, ret_record);
    ret_record->value = (struct bytes){0};
    ret_record->rdev = 0;
    if (inode_mode_has_rdev(ret_record->mode))
        ret_record->rdev = decode_varint(decode);
    else if (inode_mode_has_value(ret_record->mode) && !ret_record->is_rope)
        ret_record->value = decode_bytes(decode);
    if (extra & ~(unsigned)EXTRA_ALL || (extra & EXTRA_NAMES && ret_record->name_count == 1) ||
        (ret_record->is_rope && !inode_mode_has_value(ret_record->mode)))
        decode->bad = true;
    set_base(base, ret_record);
}

void inode_codec_get_name(struct decode *decode, uint64_t *ret_dir, struct bytes *ret_name)
{
    *ret_dir = decode_id(decode);
    *ret_name = decode_bytes(decode);
}

uint64_t inode_codec_get_count(struct decode *decode, uint64_t max) { return decode_varint_to(decode, max); }

void inode_codec_get_xattr(struct decode *decode, struct bytes *ret_name, struct bytes *ret_value)
{
    *ret_name = decode_bytes(decode);
    *ret_value = decode_bytes(decode);
}

void inode_codec_get_chunk(struct decode *decode, struct chunk_record *ret_chunk)
{
    ret_chunk->id = decode_id(decode);
    ret_chunk->number = decode_varint_to(decode, VALUE_BYTES_MAX / CHUNK_BYTES);
    ret_chunk->data = decode_bytes(decode);
}

bool inode_codec_get_inline(struct decode *decode, struct inode_record *record)
{
    /* A value above CODEC_VALUE_BYTES_MAX is encoded as a rope, even if the tree stores it inline. */
    bool fits_inline = record->is_rope && record->size > 0 && record->size <= INLINE_BYTES_MAX;
    if (!fits_inline)
        return false;

    /* A list of names or xattrs belongs to this record, so the next bytes would not be the kind of another one. */
    if (record->name_count != 1 || record->has_xattrs)
        return false;

    /* The chunk may be anywhere after its inode. Decode a copy, so that any other record stays unread. */
    struct decode ahead = *decode;
    struct chunk_record chunk;
    if (inode_codec_get_kind(&ahead) != CODEC_CHUNK)
        return false;
    inode_codec_get_chunk(&ahead, &chunk);
    if (ahead.bad || chunk.id != record->id || chunk.number != 0 || chunk.data.len != record->size)
        return false;

    record->is_rope = false;
    record->value = chunk.data;
    *decode = ahead;
    return true;
}

/* The encoding of an effect:
 *
 *   header    1 byte: kind | HAS_FLAGS | HAS_VERSION | HAS_TIME
 *   flags     varint, if HAS_FLAGS
 *   version   varint, if HAS_VERSION: differs from the record's
 *   time      zigzag varint, if HAS_TIME: differs from the record's
 *   fields    those in fields_of[kind], in the order of enum field; no others are stored
 *
 * The last fields of CREATE and ATTR depend on earlier ones: the mode determines whether a value or a device number
 * follows, and the mask determines which attributes follow.
 */
#include "kvcore/tree/mutate/effect_codec.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/liveness.h"
#include "kvcore/base/varint.h"
#include "kvcore/containers/key.h"
#include "kvcore/tree/inode.h"
#include "kvcore/tree/tree.h"

enum { KIND_BITS = 0x1f, HAS_FLAGS = 0x20, HAS_VERSION = 0x40, HAS_TIME = 0x80 };

enum field {
    FIELD_DIR = 1 << 0,
    FIELD_NAME = 1 << 1,
    FIELD_TO = 1 << 2, /* to_dir, to_name */
    FIELD_ID = 1 << 3,
    FIELD_OFFSET = 1 << 4,
    FIELD_LENGTH = 1 << 5,
    FIELD_SOURCE = 1 << 6, /* source, source_offset */
    FIELD_EXPIRES = 1 << 7,
    FIELD_INODE = 1 << 8, /* mode, uid, gid; then rdev or value */
    FIELD_ATTR = 1 << 9,  /* mask, then the attributes that it selects */
    FIELD_XATTR_NAME = 1 << 10,
    FIELD_VALUE = 1 << 11,
    FIELD_TIMES = 1 << 12,    /* mtime, atime, btime */
    FIELD_SEQUENCE = 1 << 13, /* source_offset */
};

static const uint16_t fields_of[] = {
    [EFFECT_CREATE] = FIELD_DIR | FIELD_NAME | FIELD_ID | FIELD_INODE,
    [EFFECT_LINK] = FIELD_DIR | FIELD_NAME | FIELD_ID,
    [EFFECT_UNLINK] = FIELD_DIR | FIELD_NAME,
    [EFFECT_RMDIR] = FIELD_DIR | FIELD_NAME,
    [EFFECT_RENAME] = FIELD_DIR | FIELD_NAME | FIELD_TO,
    [EFFECT_SET] = FIELD_ID | FIELD_VALUE,
    [EFFECT_WRITE] = FIELD_ID | FIELD_OFFSET | FIELD_VALUE,
    [EFFECT_TRUNCATE] = FIELD_ID | FIELD_OFFSET,
    [EFFECT_ATTR] = FIELD_ID | FIELD_ATTR,
    [EFFECT_SET_XATTR] = FIELD_ID | FIELD_XATTR_NAME | FIELD_VALUE,
    [EFFECT_REMOVE_XATTR] = FIELD_ID | FIELD_XATTR_NAME,
    [EFFECT_EXPIRE] = FIELD_ID | FIELD_EXPIRES,
    [EFFECT_RELEASE] = FIELD_ID,
    [EFFECT_PUNCH] = FIELD_ID | FIELD_OFFSET | FIELD_LENGTH,
    [EFFECT_COPY] = FIELD_ID | FIELD_OFFSET | FIELD_LENGTH | FIELD_SOURCE,
    [EFFECT_DETACH] = FIELD_DIR | FIELD_NAME,
    [EFFECT_RESTORE_TIMES] = FIELD_ID | FIELD_TIMES,
    [EFFECT_ALIGN] = FIELD_OFFSET | FIELD_LENGTH | FIELD_SEQUENCE,
    [EFFECT_SLOT_OWNERSHIP] = FIELD_VALUE,
    [EFFECT_UPLOADED] = FIELD_ID | FIELD_VALUE,
    [EFFECT_DOWNLOADED] = FIELD_ID | FIELD_OFFSET | FIELD_VALUE,
};

#define KINDS (sizeof fields_of / sizeof fields_of[0])

/* Upper bound on the encoded size of an effect, excluding its names and value. */
enum { NUMBERS_BYTES = 1 + 16 * VARINT_BYTES_MAX };

static bool is_tmpfile(const struct effect *effect)
{
    return effect->kind == EFFECT_CREATE && effect->flags & EFFECT_HOLD;
}

/* --- encoding --- */

static char *put_bytes(char *at, struct bytes bytes)
{
    at = put_varint(at, bytes.len);
    if (bytes.data)
        liveness_copy(at, bytes.data, bytes.len);
    return at + bytes.len;
}

static char *put_inode(char *at, const struct effect *effect)
{
    at = put_varint(at, effect->mode);
    at = put_varint(at, effect->uid);
    at = put_varint(at, effect->gid);
    if (inode_mode_has_rdev(effect->mode))
        return put_varint(at, effect->rdev);
    return inode_mode_has_value(effect->mode) ? put_bytes(at, effect->value) : at;
}

static char *put_attr(char *at, const struct effect *effect)
{
    at = put_varint(at, effect->mask);
    if (effect->mask & EFFECT_MODE)
        at = put_varint(at, effect->mode);
    if (effect->mask & EFFECT_UID)
        at = put_varint(at, effect->uid);
    if (effect->mask & EFFECT_GID)
        at = put_varint(at, effect->gid);
    if (effect->mask & EFFECT_ATIME)
        at = put_varint(at, zigzag(effect->atime_ns));
    if (effect->mask & EFFECT_MTIME)
        at = put_varint(at, zigzag(effect->mtime_ns));
    return at;
}

static char *put_header(char *at, const struct effect_base *base, const struct effect *effect)
{
    char *header = at++;
    *header = (char)effect->kind;
    if (effect->flags) {
        *header |= HAS_FLAGS;
        at = put_varint(at, effect->flags);
    }
    if (effect->version != base->version) {
        *header |= HAS_VERSION;
        at = put_varint(at, effect->version);
    }
    if (effect->time_ns != base->time_ns) {
        *header |= (char)HAS_TIME;
        at = put_varint(at, zigzag(effect->time_ns));
    }
    return at;
}

/* Writes the fields in the order of enum field, which is part of the stored format. Returns the end of the output. */
static char *put_fields(char *at, unsigned fields, const struct effect *effect)
{
    if (fields & FIELD_DIR)
        at = put_id(at, effect->dir);
    if (fields & FIELD_NAME)
        at = put_bytes(at, is_tmpfile(effect) ? (struct bytes){0} : effect->name);
    if (fields & FIELD_TO)
        at = put_bytes(put_id(at, effect->to_dir), effect->to_name);
    if (fields & FIELD_ID)
        at = put_id(at, effect->id);

    if (fields & FIELD_OFFSET)
        at = put_varint(at, effect->offset);
    if (fields & FIELD_LENGTH)
        at = put_varint(at, effect->length);
    if (fields & FIELD_SOURCE)
        at = put_varint(put_id(at, effect->source), effect->source_offset);

    if (fields & FIELD_EXPIRES)
        at = put_varint(at, zigzag(effect->expires_ns));
    if (fields & FIELD_INODE)
        at = put_inode(at, effect);
    if (fields & FIELD_ATTR)
        at = put_attr(at, effect);

    if (fields & FIELD_XATTR_NAME)
        at = put_bytes(at, effect->name);
    if (fields & FIELD_VALUE)
        at = put_bytes(at, effect->value);

    if (fields & FIELD_TIMES)
        at = put_varint(put_varint(put_varint(at, zigzag(effect->mtime_ns)), zigzag(effect->atime_ns)),
                        zigzag(effect->btime_ns));
    if (fields & FIELD_SEQUENCE)
        at = put_varint(at, effect->source_offset);
    return at;
}

int effect_encode(struct buf *out, const struct effect_base *base, const struct effect *effect)
{
    CHECK(effect->kind > 0 && (unsigned)effect->kind < KINDS);
    int rc = buf_reserve(out, NUMBERS_BYTES + effect->name.len + effect->to_name.len + effect->value.len);
    if (rc < 0)
        return rc;
    char *at = put_header(out->data + out->len, base, effect);
    at = put_fields(at, fields_of[effect->kind], effect);
    out->len = (size_t)(at - out->data);
    return 0;
}

/* --- decoding --- */

static struct bytes read_name(struct decode *decode)
{
    struct bytes name = decode_bytes(decode);
    decode->bad = decode->bad || name_check(name, NULL) < 0;
    return name;
}

/* Reads the fields of a CREATE that follow its id. Sets decode->bad if they describe no valid inode. */
static void read_inode(struct decode *decode, struct effect *effect)
{
    effect->mode = (uint32_t)decode_varint_to(decode, UINT16_MAX);
    effect->uid = (uint32_t)decode_varint_to(decode, UINT32_MAX);
    effect->gid = (uint32_t)decode_varint_to(decode, UINT32_MAX);

    if (inode_mode_has_value(effect->mode))
        effect->value = decode_bytes(decode);
    else if (S_ISFIFO(effect->mode) || S_ISSOCK(effect->mode) || S_ISCHR(effect->mode) || S_ISBLK(effect->mode))
        effect->rdev = decode_varint(decode);
    else if (!S_ISDIR(effect->mode))
        decode->bad = true;

    if (effect->id == 0) /* 0 stands for "no inode" */
        decode->bad = true;

    /* tree_apply asserts this length, so a corrupt record must be rejected here. */
    if (S_ISLNK(effect->mode) && (effect->value.len == 0 || effect->value.len > SYMLINK_BYTES_MAX))
        decode->bad = true;
}

static void read_attr(struct decode *decode, struct effect *effect)
{
    effect->mask = (uint32_t)decode_varint_to(decode, 2 * EFFECT_MTIME - 1);
    if (effect->mask & EFFECT_MODE)
        effect->mode = (uint32_t)decode_varint_to(decode, UINT32_MAX);
    if (effect->mask & EFFECT_UID)
        effect->uid = (uint32_t)decode_varint_to(decode, UINT32_MAX);
    if (effect->mask & EFFECT_GID)
        effect->gid = (uint32_t)decode_varint_to(decode, UINT32_MAX);
    if (effect->mask & EFFECT_ATIME)
        effect->atime_ns = unzigzag(decode_varint(decode));
    if (effect->mask & EFFECT_MTIME)
        effect->mtime_ns = unzigzag(decode_varint(decode));
}

static void read_xattr_name(struct decode *decode, struct effect *effect)
{
    effect->name = decode_bytes(decode);
    if (effect->name.len == 0 || effect->name.len > XATTR_NAME_BYTES_MAX ||
        memchr(effect->name.data, '\0', effect->name.len))
        decode->bad = true;
}

/* Reads what put_fields has written. Sets decode->bad if the input is truncated or invalid. */
static void read_fields(struct decode *decode, unsigned fields, struct effect *effect)
{
    if (fields & FIELD_DIR)
        effect->dir = decode_id(decode);

    /* An O_TMPFILE inode is stored with an empty name, which read_name would reject. */
    if (fields & FIELD_NAME && is_tmpfile(effect))
        decode->bad = decode_bytes(decode).len > 0 || decode->bad;
    else if (fields & FIELD_NAME)
        effect->name = read_name(decode);
    if (fields & FIELD_TO) {
        effect->to_dir = decode_id(decode);
        effect->to_name = read_name(decode);
    }
    if (fields & FIELD_ID)
        effect->id = decode_id(decode);

    if (fields & FIELD_OFFSET)
        effect->offset = decode_varint(decode);
    if (fields & FIELD_LENGTH)
        effect->length = decode_varint(decode);
    if (fields & FIELD_SOURCE) {
        effect->source = decode_id(decode);
        effect->source_offset = decode_varint(decode);
    }

    if (fields & FIELD_EXPIRES)
        effect->expires_ns = unzigzag(decode_varint(decode));
    if (fields & FIELD_INODE)
        read_inode(decode, effect);
    if (fields & FIELD_ATTR)
        read_attr(decode, effect);

    if (fields & FIELD_XATTR_NAME)
        read_xattr_name(decode, effect);
    if (fields & FIELD_VALUE)
        effect->value = decode_bytes(decode);

    if (fields & FIELD_TIMES) {
        effect->mtime_ns = unzigzag(decode_varint(decode));
        effect->atime_ns = unzigzag(decode_varint(decode));
        effect->btime_ns = unzigzag(decode_varint(decode));
    }
    if (fields & FIELD_SEQUENCE)
        effect->source_offset = decode_varint_to(decode, ID_SEQUENCE_MAX);

    /* FIELD_VALUE also carries a file's data, so the limit for an xattr's value needs its own check. */
    if (fields & FIELD_XATTR_NAME && effect->value.len > XATTR_VALUE_BYTES_MAX)
        decode->bad = true;
}

int effect_decode(struct bytes bytes, size_t *at, const struct effect_base *base, struct effect *ret_effect)
{
    CHECK(*at < bytes.len);
    struct decode decode = {bytes.data + *at, bytes.data + bytes.len, false};
    uint8_t header = (uint8_t)*decode.at++;
    struct effect effect = {.kind = header & KIND_BITS, .version = base->version, .time_ns = base->time_ns};
    if (effect.kind == 0 || (unsigned)effect.kind >= KINDS)
        return -EBADMSG;
    if (header & HAS_FLAGS)
        effect.flags = (uint32_t)decode_varint_to(&decode, UINT32_MAX);
    if (header & HAS_VERSION)
        effect.version = decode_varint(&decode);
    if (header & HAS_TIME)
        effect.time_ns = unzigzag(decode_varint(&decode));
    read_fields(&decode, fields_of[effect.kind], &effect);
    if (decode.bad)
        return -EBADMSG;
    *at = (size_t)(decode.at - bytes.data);
    *ret_effect = effect;
    return 0;
}

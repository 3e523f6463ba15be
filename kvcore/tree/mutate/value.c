#include "kvcore/tree/mutate/value.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/tree/id_map.h"

#include <stdlib.h>
#include <sys/param.h>

/* A truncation is not checked against the memory limit, so only this many of its zeros may be stored. */
enum { INLINE_ZEROS_MAX = 255 };

void value_update_indexes(struct tree *tree, const struct inode *old, struct inode *moved)
{
    walk_batch_replace(&tree->batch, old, moved);
    CHECK(id_map_set(tree, moved) == 0);
    if (inode_expires_ns(moved) != INT64_MAX)
        expiry_index_replace(expiry_index_for(&tree->expiry, moved), old, moved);
}

void value_update_pointers(struct tree *tree, const struct inode *old, struct inode *moved)
{
    if (old == moved)
        return;
    value_update_indexes(tree, old, moved);
    if (inode_embeds_name(moved)) {
        dir_replace(inode_dir(moved->dentry.dir), &old->dentry, &moved->dentry);
        return;
    }
    for (struct inode_link *link = inode_ext(moved)->links; link; link = link->next)
        link->inode = moved;
}

static int reshape(struct tree *tree, struct inode **inode, size_t inline_len)
{
    if (inline_len == inode_inline_len(*inode))
        return 0;
    struct inode *moved = inode_resize(*inode, &tree->mem, inline_len);
    if (!moved)
        return -ENOMEM;
    value_update_pointers(tree, *inode, moved);
    *inode = moved;
    return 0;
}

int value_add_fields(struct tree *tree, struct inode **inode, unsigned fields)
{
    struct inode *moved = inode_add_fields(*inode, &tree->mem, fields);
    if (!moved)
        return -ENOMEM;
    value_update_pointers(tree, *inode, moved);
    *inode = moved;
    return 0;
}

/* Replaces the inline value with `rope`. The inode must have an extension. */
static void adopt_rope(struct tree *tree, struct inode **inode, const struct rope *rope)
{
    (*inode)->flags |= INODE_ROPE;
    inode_ext(*inode)->rope = *rope;
    CHECK(reshape(tree, inode, 0) == 0);
}

static void drop_rope(struct tree *tree, struct inode *inode)
{
    if (!(inode->flags & INODE_ROPE))
        return;
    rope_close(&inode_ext(inode)->rope, &tree->mem);
    inode->flags &= (uint8_t)~INODE_ROPE;
}

/* Returns whether the value is a single chunk of exactly this length, so that overwriting it equals replacing it. */
static bool fits_exactly(const struct inode *inode, size_t len)
{
    const struct rope *rope = inode->flags & INODE_ROPE ? &inode_ext(inode)->rope : NULL;
    return rope && !rope->chunked && rope->size == len && rope_stored_bytes(rope) == len;
}

int value_set(struct tree *tree, struct inode **inode, struct bytes value)
{
    if (value.len <= INLINE_BYTES_MAX) {
        int rc = reshape(tree, inode, value.len);
        if (rc < 0)
            return rc;
        drop_rope(tree, *inode);
        if (value.len)
            memcpy(inode_inline(*inode), value.data, value.len);
        return 0;
    }
    if (fits_exactly(*inode, value.len))
        return rope_write(&inode_ext(*inode)->rope, &tree->mem, 0, value);
    struct rope rope = {0};
    int rc = value_add_fields(tree, inode, INODE_EXT);
    if (rc == 0)
        rc = rope_write(&rope, &tree->mem, 0, value);
    if (rc < 0)
        return rc;
    drop_rope(tree, *inode);
    adopt_rope(tree, inode, &rope);
    return 0;
}

/* Converts an inline value to a rope, so that it can grow. */
static int to_rope(struct tree *tree, struct inode **inode)
{
    if ((*inode)->flags & INODE_ROPE)
        return 0;
    struct rope rope = {0};
    int rc = value_add_fields(tree, inode, INODE_EXT);
    if (rc == 0 && inode_inline_len(*inode))
        rc = rope_write(&rope, &tree->mem, 0, bytes_make(inode_inline(*inode), inode_inline_len(*inode)));
    if (rc < 0)
        return rc;
    adopt_rope(tree, inode, &rope);
    return 0;
}

/* Truncates or zero-extends an inline value to `size` <= INLINE_BYTES_MAX. */
static int inline_resize(struct tree *tree, struct inode **inode, size_t size)
{
    size_t before = inode_inline_len(*inode);
    int rc = reshape(tree, inode, size);
    if (rc == 0 && size > before)
        memset(inode_inline(*inode) + before, 0, size - before);
    return rc;
}

static bool is_too_long(uint64_t offset, uint64_t length)
{
    return offset > VALUE_BYTES_MAX || length > VALUE_BYTES_MAX - offset;
}

static int value_write(struct tree *tree, struct inode **inode, uint64_t offset, struct bytes data)
{
    if (is_too_long(offset, data.len))
        return -EFBIG;
    if (data.len == 0) /* as in write(2), an empty write does not extend the file */
        return 0;
    uint64_t end = offset + data.len;
    if (!((*inode)->flags & INODE_ROPE) && end <= INLINE_BYTES_MAX) {
        int rc = end > inode_inline_len(*inode) ? inline_resize(tree, inode, end) : 0;
        if (rc < 0)
            return rc;
        memcpy(inode_inline(*inode) + offset, data.data, data.len);
        return 0;
    }
    int rc = to_rope(tree, inode);
    if (rc < 0)
        return rc;
    return rope_write(&inode_ext(*inode)->rope, &tree->mem, offset, data);
}

static int value_truncate(struct tree *tree, struct inode **inode, uint64_t size)
{
    if (size > VALUE_BYTES_MAX)
        return -EFBIG;
    if (size == 0)
        return value_set(tree, inode, (struct bytes){0});
    if (!((*inode)->flags & INODE_ROPE) && (size <= INLINE_ZEROS_MAX || size <= inode_inline_len(*inode)))
        return inline_resize(tree, inode, size);
    int rc = to_rope(tree, inode);
    if (rc < 0)
        return rc;
    return rope_truncate(&inode_ext(*inode)->rope, &tree->mem, size);
}

static void inline_punch(struct inode *inode, uint64_t offset, uint64_t length)
{
    if (offset >= inode_inline_len(inode))
        return;
    size_t left = inode_inline_len(inode) - (size_t)offset;
    memset(inode_inline(inode) + offset, 0, length < left ? (size_t)length : left);
}

static int value_punch(struct tree *tree, struct inode **inode, uint64_t offset, uint64_t length, bool extend)
{
    if (is_too_long(offset, length))
        return -EFBIG;
    uint64_t size = inode_size(*inode), end = offset + length;
    extend = extend && end > size;
    int rc = extend ? value_truncate(tree, inode, end) : 0;
    if (rc < 0)
        return rc;
    if (!((*inode)->flags & INODE_ROPE)) {
        inline_punch(*inode, offset, length);
        return 0;
    }
    struct rope *rope = &inode_ext(*inode)->rope;
    rc = rope_punch(rope, &tree->mem, offset, length);
    if (rc < 0 && extend)
        CHECK(rope_truncate(rope, &tree->mem, size) == 0); /* cannot fail: nothing is stored beyond `size` */
    return rc;
}

/* Copies a short range through a buffer, because the write may reallocate the inode that contains the source. */
static int copy_small(struct tree *tree, struct inode **inode, uint64_t offset, const struct inode *source,
                      uint64_t source_offset, uint64_t length)
{
    char buffer[INLINE_BYTES_MAX];
    struct bytes pieces[4];
    uint64_t got;
    size_t len = 0, count = tree_value(source, source_offset, length, pieces, 4, &got);
    CHECK(got == length);
    for (size_t i = 0; i < count; len += pieces[i++].len)
        memcpy(buffer + len, pieces[i].data, pieces[i].len);
    return value_write(tree, inode, offset, bytes_make(buffer, len));
}

/* Copies a range within one rope. */
static int copy_within(struct rope *rope, struct mem *mem, uint64_t offset, uint64_t source_offset, uint64_t length)
{
    struct rope source = {0};
    int rc = rope_share_part(rope, mem, source_offset, length, &source);
    if (rc < 0)
        return rc;
    rc = rope_copy(rope, mem, offset, &source, source_offset, length);
    rope_close(&source, mem);
    return rc;
}

/* Copies a range of `source`, which may be *inode itself, to `offset`. The caller copies the range's cold extents.
 * Returns -EINVAL if the range exceeds the source or overlaps its target, -EFBIG or -ENOMEM. */
static int value_copy(struct tree *tree, struct inode **inode, uint64_t offset, const struct inode *source,
                      uint64_t source_offset, uint64_t length)
{
    uint64_t size = inode_size(source);
    bool within = source == *inode; /* decided now, because to_rope may reallocate the inode */

    if (is_too_long(offset, length))
        return -EFBIG;
    if (source_offset > size || length > size - source_offset)
        return -EINVAL;
    if (within && length && offset < source_offset + length && source_offset < offset + length)
        return -EINVAL;

    /* copy_small reads the bytes, and no effect may depend on bytes that are in a bucket (cold.h). */
    if (length <= INLINE_BYTES_MAX && !cold_count(inode_cold(source), source_offset, length))
        return copy_small(tree, inode, offset, source, source_offset, length);

    /* Any other source is a rope, whose chunks the target can share once it is a rope too. */
    int rc = to_rope(tree, inode);
    if (rc < 0)
        return rc;
    struct rope *rope = &inode_ext(*inode)->rope;
    if (within)
        return copy_within(rope, &tree->mem, offset, source_offset, length);
    return rope_copy(rope, &tree->mem, offset, &inode_ext(source)->rope, source_offset, length);
}

/* --- effects --- */

/* Applies the effect to the inline value or the rope, and ignores the extents. */
static int change_bytes(struct tree *tree, struct inode **inode, const struct effect *effect)
{
    switch (effect->kind) {
    case EFFECT_SET:
        return value_set(tree, inode, effect->value);
    case EFFECT_WRITE:
    case EFFECT_DOWNLOADED:
        return value_write(tree, inode, effect->offset, effect->value);
    case EFFECT_TRUNCATE:
        return value_truncate(tree, inode, effect->offset);
    case EFFECT_PUNCH:
        return value_punch(tree, inode, effect->offset, effect->length, effect->flags & EFFECT_EXTEND);
    default:
        CHECK(effect->kind == EFFECT_COPY);
        return value_copy(tree, inode, effect->offset, tree_find(tree, effect->source), effect->source_offset,
                          effect->length);
    }
}

/* Returns the length of the range, from the effect's offset, whose old bytes the effect replaces or removes. */
static uint64_t replaced_length(const struct effect *effect)
{
    if (effect->kind == EFFECT_SET || effect->kind == EFFECT_TRUNCATE)
        return VALUE_BYTES_MAX;
    return effect->kind == EFFECT_PUNCH || effect->kind == EFFECT_COPY ? effect->length : effect->value.len;
}

/* Returns the `count` extents of a copy's source range, clipped and moved to the target. The caller frees them. */
static struct cold_extent *copy_extents(const struct cold *source, const struct effect *effect, size_t count)
{
    struct cold_extent *extents = malloc(count * sizeof *extents);
    const struct cold_extent *from = &source->extents[cold_find(source, effect->source_offset)];
    for (size_t i = 0; extents && i < count; i++) {
        uint64_t start = MAX(from[i].offset, effect->source_offset);
        uint64_t end = MIN(cold_extent_end(&from[i]), effect->source_offset + effect->length);
        extents[i] = (struct cold_extent){.offset = start - effect->source_offset + effect->offset,
                                          .object = from[i].object,
                                          .object_offset = from[i].object_offset + (uint32_t)(start - from[i].offset),
                                          .length = (uint32_t)(end - start)};
    }
    return extents;
}

/* Changes the bytes, and then replaces the cold extents in their range by those of a copy's source, or by none. An
 * extent hides the rope below it (cold.h), so an old one would hide the new bytes. A failure changes no extent. */
__attribute__((noinline)) static int change_bytes_and_extents(struct tree *tree, struct inode **inode,
                                                              const struct effect *effect)
{
    uint64_t offset = effect->kind == EFFECT_SET ? 0 : effect->offset, length = replaced_length(effect);
    const struct cold *source = effect->kind == EFFECT_COPY ? inode_cold(tree_find(tree, effect->source)) : NULL;
    size_t count = cold_count(source, effect->source_offset, length);

    /* A truncation or a punch may leave a chunk with only hidden bytes, which cold_replace must free. */
    bool may_hide_chunk = inode_cold(*inode) && effect->kind != EFFECT_WRITE;
    if (count == 0 && !may_hide_chunk && cold_count(inode_cold(*inode), offset, length) == 0)
        return change_bytes(tree, inode, effect);

    /* Everything that can fail comes first. The source's extents are copied, because the source may be the target. */
    struct cold_extent *copied = count ? copy_extents(source, effect, count) : NULL;
    int rc = count && !copied ? -ENOMEM : value_add_fields(tree, inode, INODE_EXT);
    if (rc == 0)
        rc = cold_reserve(&tree->cold, *inode, count);
    if (rc == 0)
        rc = change_bytes(tree, inode, effect);

    if (rc == 0)
        cold_replace(*inode, offset, offset + length, copied, count);
    free(copied);
    return rc;
}

int value_apply(struct tree *tree, struct inode **inode, const struct effect *effect)
{
    /* The most frequent effect skips the dispatch, which would add 1 % to the instructions of a small `set`. */
    if (effect->kind == EFFECT_SET && tree->cold.objects.count == 0)
        return value_set(tree, inode, effect->value);

    if (effect->kind == EFFECT_UPLOADED)
        return cold_add(&tree->cold, *inode, effect->value);
    return tree->cold.objects.count ? change_bytes_and_extents(tree, inode, effect) : change_bytes(tree, inode, effect);
}

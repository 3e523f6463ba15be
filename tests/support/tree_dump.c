#include "tests/support/tree_dump.h"

#include "kvcore/base/check.h"
#include "kvcore/base/crc32c.h"
#include "kvcore/containers/chunk.h"
#include "kvcore/containers/dir.h"

#include <inttypes.h>
#include <stdio.h>

enum { PAGE = 64 };

static void dump_name(FILE *out, const char *what, const struct dentry *dentry)
{
    fprintf(out, " %s %" PRIx64 "/%.*s", what, dentry->dir->id, dentry->name_len, dentry->name);
}

static void dump_names(FILE *out, const struct inode *inode)
{
    for (const struct dentry *name = inode_first_dentry(inode); name; name = inode_next_dentry(name))
        dump_name(out, "name", name);
}

/* A value that was a rope may be inline after a load, and then stores zeros that a rope omits at the end of chunk 0. */
static void dump_chunk(FILE *out, uint64_t number, const char *bytes, size_t len)
{
    while (number == 0 && len > 0 && len <= INLINE_BYTES_MAX && bytes[len - 1] == 0)
        len--;
    if (len)
        fprintf(out, " %" PRIu64 ":%zu:%08x", number, len, crc32c(0, bytes, len));
}

static void dump_value(FILE *out, const struct inode *inode)
{
    const struct chunk *chunk;
    if (!(inode->flags & INODE_ROPE)) {
        dump_chunk(out, 0, inode_inline(inode), inode_inline_len(inode));
        return;
    }
    for (uint64_t number = 0; (chunk = rope_next_chunk(&inode_ext(inode)->rope, number, &number)); number++)
        dump_chunk(out, number, chunk->bytes, chunk->length);

    const struct cold *cold = inode_cold(inode);
    for (size_t i = 0; cold && i < cold->count; i++) {
        const struct cold_extent *extent = &cold->extents[i];
        fprintf(out, " extent %" PRIu64 "+%u at %u of %" PRIx64 ":%u:%" PRIx64, extent->offset, extent->length,
                extent->object_offset, extent->object->id, extent->object->length, extent->object->checksum);
    }
}

static void dump_dir(FILE *out, const struct inode *inode)
{
    const struct dir *dir = inode_dir(inode);
    struct dir_scan_entry found[PAGE];
    size_t count;
    for (uint64_t after = 0; (count = dir_scan(dir, after, found, PAGE)); after = found[count - 1].cookie)
        for (size_t i = 0; i < count; i++)
            fprintf(out, "\n  %" PRIx64 " at %" PRIx64, dentry_inode(found[i].dentry)->id, found[i].cookie);
}

static void dump_xattrs(FILE *out, const struct inode *inode)
{
    struct bytes name, value;
    for (size_t at = 0; inode_next_xattr(inode, &at, &name, &value);)
        fprintf(out, " xattr %.*s=%zu:%08x", (int)name.len, name.data, value.len, crc32c(0, value.data, value.len));
}

static void dump_inode(FILE *out, const struct inode *inode)
{
    fprintf(out, "%" PRIx64 " version %" PRIu64 " mode %o owner %u:%u nlink %u size %" PRIu64, inode->id,
            inode->version, inode->mode, inode_owner(inode).uid, inode_owner(inode).gid, inode_nlink(inode),
            inode_size(inode));
    fprintf(out, " m %" PRId64 " c %" PRId64 " a %" PRId64 " b %" PRId64 " expires %" PRId64, inode->mtime_ns,
            inode_ctime_ns(inode), inode_atime_ns(inode), inode_btime_ns(inode), inode_expires_ns(inode));
    fprintf(out, " holds %u%s", inode_ext(inode) ? inode_ext(inode)->holds : 0,
            inode_is_tmpfile(inode) ? " unnamed" : "");
    dump_names(out, inode);
    dump_xattrs(out, inode);
    if (inode_is_dir(inode))
        dump_dir(out, inode);
    else if (S_ISREG(inode->mode) || S_ISLNK(inode->mode))
        dump_value(out, inode);
    else
        fprintf(out, " rdev %" PRIx64, inode_ext(inode)->rdev);
    fprintf(out, "\n");
}

char *tree_dump(const struct tree *tree)
{
    char *text;
    size_t len;
    FILE *out = open_memstream(&text, &len);
    CHECK(out);
    fprintf(out, "seed %" PRIx64 ", ids from %" PRIu64 ", new ones from %" PRIu64 ", %" PRIu64 " nodes\n",
            tree->hash_seed, tree->base_sequence, tree->first_sequence, tree->inode_count);
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        const struct tree_slot *in = &tree->slots[slot];
        const struct inode *inode;
        if (in->next_sequence > 1)
            fprintf(out, "slot %u: %" PRIu64 "\n", slot, in->next_sequence);
        for (uint64_t at = 0; (inode = tree_next(tree, slot, at, &at)); at++)
            dump_inode(out, inode);
    }
    fclose(out);
    return text;
}

int tree_dump_compare(const char *expected, const char *found)
{
    size_t line = 0, at = 0;
    for (; expected[at] && expected[at] == found[at]; at++)
        line = expected[at] == '\n' ? at + 1 : line;
    if (expected[at] == found[at])
        return 0;
    fprintf(stderr, "# expected %.*s\n# found    %.*s\n", (int)strcspn(expected + line, "\n"), expected + line,
            (int)strcspn(found + line, "\n"), found + line);
    return 1;
}

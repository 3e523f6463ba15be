#include "tests/support/tree_dump.h"

#include "kvcore/base/check.h"
#include "kvcore/base/crc32c.h"
#include "kvcore/containers/chunk.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/xattr.h"

#include <inttypes.h>
#include <stdio.h>

enum { PAGE = 64 };

static void dump_name(FILE *out, const char *what, const struct dentry *dentry)
{
    fprintf(out, " %s %" PRIx64 "/%.*s", what, dentry->dir->id, dentry->name_len, dentry->name);
}

static void dump_names(FILE *out, const struct inode *inode)
{
    if (!(inode->flags & INODE_LINKED)) {
        dump_name(out, "name", &inode->dentry);
        return;
    }
    for (const struct inode_link *link = inode_ext(inode)->links; link; link = link->next)
        dump_name(out, "name", &link->dentry);
}

static void dump_value(FILE *out, const struct inode *inode)
{
    if (!(inode->flags & INODE_ROPE)) {
        fprintf(out, " inline %u %08x", inode->inline_len, crc32c(0, inode_inline(inode), inode->inline_len));
        return;
    }
    const struct rope *rope = &inode_ext(inode)->rope;
    const struct chunk *chunk;
    fprintf(out, " rope %" PRIu64, rope->size);
    for (uint64_t number = 0; (chunk = rope_next_chunk(rope, number, &number)); number++)
        fprintf(out, " %" PRIu64 ":%u:%08x", number, chunk->length, crc32c(0, chunk->bytes, chunk->length));
}

static void dump_dir(FILE *out, const struct inode *inode)
{
    const struct dir *dir = inode_dir(inode);
    struct dentry *page[PAGE];
    struct dir_scan_entry found[PAGE];
    size_t count;
    for (uint64_t after = 0; (count = dir_scan(dir, after, found, PAGE)); after = found[count - 1].cookie)
        for (size_t i = 0; i < count; i++)
            fprintf(out, "\n  %" PRIx64 " at %" PRIx64, dentry_inode(found[i].dentry)->id, found[i].cookie);

    for (struct bytes after = {0}; (count = dir_list(dir, after, page, PAGE)); after = dentry_name(page[count - 1]))
        for (size_t i = 0; i < count; i++)
            fprintf(out, "\n  %.*s", page[i]->name_len, page[i]->name);
}

static void dump_xattrs(FILE *out, const struct inode *inode)
{
    struct bytes name, value;
    for (size_t at = 0; xattrs_next(inode_ext(inode)->xattrs, &at, &name, &value);)
        fprintf(out, " xattr %.*s=%zu:%08x", (int)name.len, name.data, value.len, crc32c(0, value.data, value.len));
}

static void dump_inode(FILE *out, const struct inode *inode)
{
    fprintf(out, "%" PRIx64 " version %" PRIu64 " mode %o owner %u:%u nlink %u size %" PRIu64, inode->id,
            inode->version, inode->mode, inode->uid, inode->gid, inode_nlink(inode), inode_size(inode));
    fprintf(out, " m %" PRId64 " c %" PRId64 " a %" PRId64 " b %" PRId64 " expires %" PRId64, inode->mtime_ns,
            inode_ctime_ns(inode), inode_atime_ns(inode), inode->btime_ns, inode_expires_ns(inode));
    fprintf(out, " holds %u%s", inode_ext(inode) ? inode_ext(inode)->holds : 0,
            inode->flags & INODE_TMPFILE ? " unnamed" : "");
    dump_names(out, inode);
    if (inode_ext(inode))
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

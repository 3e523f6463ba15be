/* Compares the tree with its naive model. */
#include "tests/support/tree_model.h"

#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/key.h"
#include "kvcore/containers/xattr.h"
#include "tests/support/tree_verify.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { PIECES = 64, PAGE = 100 };

void model_check_effect(struct model *model, const struct tree *tree, const struct effect *effect, int rc)
{
    uint64_t id, held;
    int expected = model_apply(model, effect, &id, &held);
    if (rc != expected)
        fprintf(stderr, "# kind %d, flags %u, id %llx, %llx/%.*s, to %llx/%.*s, offset %llu, %zu bytes\n", effect->kind,
                effect->flags, (unsigned long long)effect->id, (unsigned long long)effect->dir, (int)effect->name.len,
                effect->name.data, (unsigned long long)effect->to_dir, (int)effect->to_name.len, effect->to_name.data,
                (unsigned long long)effect->offset, effect->value.len);
    assert_string_equal(rc ? error_name(rc) : "done", expected ? error_name(expected) : "done");
    assert_ptr_equal(effect->ret_inode, id ? tree_find(tree, id) : NULL);
    assert_int_equal(effect->ret_held, held);
}

static void compare_value(const struct inode *inode, const struct model_value *value)
{
    uint64_t at = 0, got = 1;
    if (inode_is_dir(inode)) {
        /* ls shows a nonzero size for directories */
        assert_true(inode_size(inode) > 0 && inode_stored_bytes(inode) > 0);
        return;
    }
    assert_int_equal(inode_size(inode), value->len);
    for (; got; at += got) {
        struct bytes pieces[PIECES];
        size_t count = tree_value(inode, at, UINT64_MAX, pieces, PIECES, &got);
        uint64_t sum = 0;
        for (size_t i = 0; i < count; sum += pieces[i++].len)
            assert_true(at + sum + pieces[i].len <= value->len &&
                        memcmp(pieces[i].data, value->bytes + at + sum, pieces[i].len) == 0);
        assert_int_equal(sum, got);
    }
    assert_int_equal(at, value->len);
    assert_true(inode_stored_bytes(inode) - inode_cold_bytes(inode) <= value->len + CHUNK_BYTES);
}

static void compare_xattrs(const struct inode *inode, const struct model_inode *expected)
{
    const struct xattrs *xattrs = inode_ext(inode) ? inode_ext(inode)->xattrs : NULL;
    struct bytes name, value;
    size_t walked = 0, count = 0, at = 0;
    while (xattrs_next(xattrs, &at, &name, &value))
        walked++;
    for (unsigned i = 0; i < MODEL_XATTRS; i++) {
        const struct model_value *xattr = &expected->xattrs[i];
        assert_int_equal(xattrs_get(xattrs, model_xattr_name(i), &value), xattr->bytes != NULL);
        if (xattr->bytes)
            assert_true(bytes_equal(value, bytes_make(xattr->bytes, xattr->len)));
        count += xattr->bytes != NULL;
    }
    assert_int_equal(walked, count);
}

static bool is_dir(const struct model *model, uint64_t id)
{
    for (size_t i = 0; i < model->inode_count; i++)
        if (model->inodes[i].id == id)
            return S_ISDIR(model->inodes[i].mode);
    return false;
}

static uint32_t expected_nlink(const struct model *model, const struct model_inode *inode)
{
    uint32_t names = 0, subdirs = 0;
    const char *path = NULL;
    for (size_t i = 0; i < model->name_count; i++)
        if (model->names[i].id == inode->id && !model->names[i].detached) {
            names++;
            path = model->names[i].path;
        }
    if (!S_ISDIR(inode->mode) || names == 0)
        return names;
    size_t len = strlen(path);
    for (size_t i = 0; i < model->name_count; i++) {
        const char *name = model->names[i].path, *slash = strrchr(name, '/');
        size_t dir_len = slash ? (size_t)(slash - name) : 0;
        if (name[0] && !model->names[i].detached && dir_len == len && memcmp(name, path, len) == 0)
            subdirs += is_dir(model, model->names[i].id);
    }
    return 2 + subdirs;
}

static void compare_inode(const struct model *model, const struct tree *tree, const struct model_inode *expected)
{
    const struct inode *inode = tree_find(tree, expected->id);
    assert_non_null(inode);
    assert_int_equal(inode->id, expected->id);
    assert_int_equal(inode->version, expected->version);
    assert_int_equal(inode->mode, expected->mode);
    assert_int_equal(inode_owner(inode).uid, expected->uid);
    assert_int_equal(inode_owner(inode).gid, expected->gid);
    assert_int_equal(inode->mtime_ns, expected->mtime_ns);
    assert_int_equal(inode_btime_ns(inode), expected->btime_ns);
    assert_int_equal(inode_ctime_ns(inode), expected->ctime_ns);
    assert_int_equal(inode_atime_ns(inode), expected->atime_ns);
    assert_int_equal(inode_expires_ns(inode), expected->expires_ns);
    assert_int_equal(inode_nlink(inode), expected_nlink(model, expected));
    assert_int_equal(inode_ext(inode) ? inode_ext(inode)->holds : 0, expected->holds);
    if (S_ISCHR(inode->mode) || S_ISBLK(inode->mode))
        assert_int_equal(inode_ext(inode)->rdev, expected->rdev);
    compare_value(inode, &expected->value);
    compare_xattrs(inode, expected);
    if (inode_nlink(inode) == 0) {
        char key[KEY_BYTES_MAX];
        assert_int_equal(tree_key_of(inode, key), -ENOENT);
        assert_int_equal(tree_slot_of(tree, inode), id_slot(inode->id));
    }
}

static bool is_detached(const struct model_name *name) { return name->path[0] == '\2'; }

/* Checks that the name resolves to its inode, and that the inode's key is one of its names. */
static void compare_name(const struct model *model, const struct tree *tree, const struct model_name *expected)
{
    struct bytes path = bytes_of(expected->path);
    struct lookup_result found;
    char key[KEY_BYTES_MAX];
    const struct inode *inode = tree_find(tree, expected->id);
    int len = tree_key_of(inode, key);
    if (len < 0)
        assert_true(len == -ENAMETOOLONG || len == -ENOENT);
    if (is_detached(expected))
        return;
    if (path.len > KEY_BYTES_MAX) /* renames can create paths that are too long to be used as keys */
        return;
    assert_int_equal(key_check(path, NULL), 0);
    assert_int_equal(tree_walk(tree, path, false, INT64_MIN, &found), 0);
    assert_ptr_equal(found.inode, inode);
    assert_int_equal(found.rest.len, 0);
    if (len < 0)
        return;
    struct bytes first = bytes_make(key, (size_t)len);
    assert_int_equal(tree_slot_of(tree, inode), inode == tree->root ? 0 : key_slot(first));
    bool is_own_name = false;
    for (size_t i = 0; i < model->name_count && !is_own_name; i++)
        is_own_name = model->names[i].id == expected->id && bytes_equal(bytes_of(model->names[i].path), first);
    assert_true(is_own_name);
}

static int by_path(const void *a, const void *b)
{
    return strcmp(((const struct model_name *)a)->path, ((const struct model_name *)b)->path);
}

/* Appends all paths under `dir` to `found`, using recursive directory listings. Returns the new count. */
static size_t list_below(const struct tree *tree, const struct inode *dir, const char *dir_path,
                         struct model_name *found, size_t count)
{
    struct dentry *page[PAGE];
    size_t got;
    for (struct bytes after = {0}; (got = dir_list(inode_dir(dir), after, page, PAGE));) {
        for (size_t i = 0; i < got; i++) {
            after = dentry_name(page[i]);
            const struct inode *inode = dentry_inode(page[i]);
            char *path;
            assert_true(asprintf(&path, "%s%s%.*s", dir_path, dir_path[0] ? "/" : "", (int)after.len, after.data) > 0);
            found[count++] = (struct model_name){path, inode->id, false};
            if (inode_is_dir(inode))
                count = list_below(tree, inode, path, found, count);
        }
    }
    return count;
}

static void compare_listings(const struct model *model, const struct tree *tree)
{
    size_t capacity = model->name_count + 1000; /* slack in case a broken tree lists extra entries */
    struct model_name *found = calloc(capacity, sizeof *found), *expected = calloc(model->name_count, sizeof *expected);
    size_t count = 0, names = 0;
    assert_true(found && expected);
    for (size_t i = 0; i < model->name_count; i++) {
        const struct model_name *name = &model->names[i];
        if (name->id == ROOT_ID || name->detached)
            count = list_below(tree, tree_find(tree, name->id), name->path, found, count);
        else
            expected[names++] = *name;
    }
    qsort(expected, names, sizeof *expected, by_path);
    qsort(found, count, sizeof *found, by_path);
    assert_int_equal(count, names);
    for (size_t i = 0; i < count; i++) {
        assert_string_equal(found[i].path, expected[i].path);
        assert_int_equal(found[i].id, expected[i].id);
        free(found[i].path);
    }
    free(found);
    free(expected);
}

static void compare_expiry(const struct model *model, const struct tree *tree)
{
    int64_t earliest = INT64_MAX;
    for (size_t i = 0; i < model->inode_count; i++)
        if (model->inodes[i].expires_ns < earliest)
            earliest = model->inodes[i].expires_ns;
    uint64_t due = expiry_due(tree, INT64_MAX - 1);
    assert_int_equal(due != 0, earliest != INT64_MAX);
    if (!due)
        return;
    assert_int_equal(inode_expires_ns(tree_find(tree, due)), earliest);
    assert_int_equal(expiry_due(tree, earliest), due);
    assert_int_equal(expiry_due(tree, earliest - 1), 0);
}

void model_expect_equal(const struct model *model, const struct tree *tree)
{
    tree_verify(tree);
    assert_int_equal(tree->inode_count, model->inode_count);
    for (size_t i = 0; i < model->inode_count; i++)
        compare_inode(model, tree, &model->inodes[i]);
    for (size_t i = 0; i < model->name_count; i++)
        compare_name(model, tree, &model->names[i]);
    compare_listings(model, tree);
    compare_expiry(model, tree);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        if (tree->slots[slot].next_sequence != model->highest_sequence[slot] + 1)
            fail_msg("slot %u would reuse or skip ids", slot);
}

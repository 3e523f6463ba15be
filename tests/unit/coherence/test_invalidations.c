/* Tests which cache entries each kind of effect invalidates. */
#include "kvcore/coherence/invalidations.h"
#include "kvcore/tree/inode.h"
#include "kvcore/tree/inode_alloc.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>

#include <cmocka.h>

/* Notation in `expected`: "e3:name" is an entry of directory 3, "r3:name" the permissions of that entry, "i5" the
 * attributes of inode 5, and "d5" its attributes and data. */
static void expect_invalidations(const struct effect *effect, const char *expected)
{
    static const char kinds[] = {
        [KV_INVAL_ATTR] = 'i', [KV_INVAL_DATA] = 'd', [KV_INVAL_ENTRY] = 'e', [KV_INVAL_PERMS] = 'r'};
    struct kv_invalidation invalidations[INVALIDATIONS_MAX];
    char text[200] = "";
    size_t count = invalidations_for_effect(effect, invalidations), at = 0;
    for (size_t i = 0; i < count; i++) {
        const struct kv_invalidation *invalidation = &invalidations[i];
        at += (size_t)snprintf(text + at, sizeof text - at, "%s%c%llu", i ? " " : "", kinds[invalidation->kind],
                               (unsigned long long)invalidation->id);
        if (invalidation->name.data)
            at += (size_t)snprintf(text + at, sizeof text - at, ":%.*s", (int)invalidation->name.len,
                                   invalidation->name.data);
    }
    assert_string_equal(text, expected);
}

static void name_changes_invalidate_entry_directory_and_inode(void **state)
{
    (void)state;
    struct effect effect = {.kind = EFFECT_CREATE, .dir = 3, .name = bytes_of("a")};
    expect_invalidations(&effect, "e3:a d3");
    effect.kind = EFFECT_LINK;
    effect.id = 9;
    expect_invalidations(&effect, "i9 e3:a d3");
    effect.kind = EFFECT_UNLINK;
    effect.ret_other = 9;
    expect_invalidations(&effect, "e3:a d3 i9");
    effect.kind = EFFECT_RMDIR;
    expect_invalidations(&effect, "e3:a d3 i9");
}

static void rename_invalidates_both_entries_and_both_inodes(void **state)
{
    (void)state;
    struct inode moved = {.id = 9};
    struct effect effect = {.kind = EFFECT_RENAME,
                            .dir = 3,
                            .name = bytes_of("a"),
                            .to_dir = 4,
                            .to_name = bytes_of("b"),
                            .ret_inode = &moved};
    expect_invalidations(&effect, "e3:a d3 e4:b d4 i9");
    effect.ret_other = 11;
    expect_invalidations(&effect, "e3:a d3 e4:b d4 i9 i11");
}

static void writes_invalidate_data_and_attribute_changes_only_attributes(void **state)
{
    (void)state;
    static const enum effect_kind data[] = {EFFECT_SET, EFFECT_WRITE, EFFECT_TRUNCATE, EFFECT_PUNCH, EFFECT_COPY};
    static const enum effect_kind attributes[] = {EFFECT_ATTR, EFFECT_SET_XATTR, EFFECT_REMOVE_XATTR, EFFECT_EXPIRE};
    for (size_t i = 0; i < sizeof data / sizeof data[0]; i++)
        expect_invalidations(&(struct effect){.kind = data[i], .id = 5}, "d5");
    for (size_t i = 0; i < sizeof attributes / sizeof attributes[0]; i++)
        expect_invalidations(&(struct effect){.kind = attributes[i], .id = 5}, "i5");
    expect_invalidations(&(struct effect){.kind = EFFECT_RELEASE, .id = 5}, "");
}

static void permission_change_invalidates_each_name(void **state)
{
    (void)state;
    struct mem mem = {0};
    struct inode dir = {.id = 3},
                 *file = inode_new(&mem, &(struct inode_spec){.id = 5, .mode = S_IFREG, .name = bytes_of("a")});
    struct effect effect = {.kind = EFFECT_ATTR, .id = 5, .mask = EFFECT_UID, .ret_inode = file};
    expect_invalidations(&effect, "i5"); /* the file has no name yet */
    file->dentry.dir = &dir;
    expect_invalidations(&effect, "i5 r3:a");
    effect.mask = EFFECT_MODE;
    expect_invalidations(&effect, "i5 r3:a");
    effect.mask = EFFECT_ATIME;
    expect_invalidations(&effect, "i5");
    inode_free(file, &mem);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(name_changes_invalidate_entry_directory_and_inode),
        cmocka_unit_test(rename_invalidates_both_entries_and_both_inodes),
        cmocka_unit_test(writes_invalidate_data_and_attribute_changes_only_attributes),
        cmocka_unit_test(permission_change_invalidates_each_name),
    };
    return cmocka_run_group_tests_name("invalidations", tests, NULL, NULL);
}

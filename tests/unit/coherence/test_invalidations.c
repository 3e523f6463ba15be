/* Tests which things a cache must forget after each kind of effect. */
#include "kvcore/coherence/invalidations.h"
#include "kvcore/tree/inode.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>

#include <cmocka.h>

/* "e3:name" an entry of directory 3, "r3:name" who may do what with it, "i5" an inode's attributes, "d5" its data
 * too. */
static void expect_changes(const struct effect *effect, const char *expected)
{
    static const char kinds[] = {
        [KV_INVAL_ATTR] = 'i', [KV_INVAL_DATA] = 'd', [KV_INVAL_ENTRY] = 'e', [KV_INVAL_PERMS] = 'r'};
    struct kv_invalidation changes[INVALIDATIONS_MAX];
    char text[200] = "";
    size_t count = invalidations_for_effect(effect, changes), at = 0;
    for (size_t i = 0; i < count; i++) {
        const struct kv_invalidation *change = &changes[i];
        at += (size_t)snprintf(text + at, sizeof text - at, "%s%c%llu", i ? " " : "", kinds[change->kind],
                               (unsigned long long)change->id);
        if (change->name.data)
            at += (size_t)snprintf(text + at, sizeof text - at, ":%.*s", (int)change->name.len, change->name.data);
    }
    assert_string_equal(text, expected);
}

static void names_tell_the_entry_its_directory_and_the_node_that_is_left(void **state)
{
    (void)state;
    struct effect effect = {.kind = EFFECT_CREATE, .dir = 3, .name = bytes_of("a")};
    expect_changes(&effect, "e3:a d3");
    effect.kind = EFFECT_LINK;
    effect.id = 9;
    expect_changes(&effect, "i9 e3:a d3");
    effect.kind = EFFECT_UNLINK;
    effect.ret_other = 9;
    expect_changes(&effect, "e3:a d3 i9");
    effect.kind = EFFECT_RMDIR;
    expect_changes(&effect, "e3:a d3 i9");
}

static void a_rename_tells_both_names_the_node_and_the_one_that_gave_way(void **state)
{
    (void)state;
    struct inode moved = {.id = 9};
    struct effect effect = {.kind = EFFECT_RENAME,
                            .dir = 3,
                            .name = bytes_of("a"),
                            .to_dir = 4,
                            .to_name = bytes_of("b"),
                            .ret_inode = &moved};
    expect_changes(&effect, "e3:a d3 e4:b d4 i9");
    effect.ret_other = 11;
    expect_changes(&effect, "e3:a d3 e4:b d4 i9 i11");
}

static void values_tell_the_data_and_attributes_only_themselves(void **state)
{
    (void)state;
    static const enum effect_kind data[] = {EFFECT_SET, EFFECT_WRITE, EFFECT_TRUNCATE, EFFECT_PUNCH, EFFECT_COPY};
    static const enum effect_kind attributes[] = {EFFECT_ATTR, EFFECT_SET_XATTR, EFFECT_REMOVE_XATTR, EFFECT_EXPIRE};
    for (size_t i = 0; i < sizeof data / sizeof data[0]; i++)
        expect_changes(&(struct effect){.kind = data[i], .id = 5}, "d5");
    for (size_t i = 0; i < sizeof attributes / sizeof attributes[0]; i++)
        expect_changes(&(struct effect){.kind = attributes[i], .id = 5}, "i5");
    expect_changes(&(struct effect){.kind = EFFECT_RELEASE, .id = 5}, "");
}

static void new_rights_are_told_by_each_name(void **state)
{
    (void)state;
    struct mem mem = {0};
    struct inode dir = {.id = 3}, *file = inode_new(&mem, 5, S_IFREG, bytes_of("a"), 0);
    struct effect effect = {.kind = EFFECT_ATTR, .id = 5, .mask = EFFECT_UID, .ret_inode = file};
    expect_changes(&effect, "i5"); /* it has none */
    file->dentry.dir = &dir;
    expect_changes(&effect, "i5 r3:a");
    effect.mask = EFFECT_MODE;
    expect_changes(&effect, "i5 r3:a");
    effect.mask = EFFECT_ATIME;
    expect_changes(&effect, "i5");
    inode_free(file, &mem);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(names_tell_the_entry_its_directory_and_the_node_that_is_left),
        cmocka_unit_test(a_rename_tells_both_names_the_node_and_the_one_that_gave_way),
        cmocka_unit_test(values_tell_the_data_and_attributes_only_themselves),
        cmocka_unit_test(new_rights_are_told_by_each_name),
    };
    return cmocka_run_group_tests_name("changes", tests, NULL, NULL);
}

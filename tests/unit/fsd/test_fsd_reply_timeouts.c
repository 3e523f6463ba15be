#include "fsd/cache/reply_timeouts.h"

#include "fsd/fuse/abi.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { LIMIT_S = 60, LEASE_S = 1 };

/* How a case differs from a repeated lookup of a closed, current file on a server, before Linux 6.13. */
enum difference {
    DIRECTORY = 1 << 0,
    HARD_LINK = 1 << 1,
    OPEN = 1 << 2,
    NO_HANDLES = 1 << 3,
    NEW_INODE = 1 << 4,
    NEW_NAME = 1 << 5,
    NEW_KERNEL = 1 << 6,
    NOTIFY = 1 << 7,
    EMBEDDED = 1 << 8,
    UNCACHEABLE = 1 << 9,
    STALE_SIZE = 1 << 10,
    STALE_PERMS = 1 << 11,
    PENDING_REPLY = 1 << 12,
    LEASE_ENDED = 1 << 13,
};

static const struct {
    uint32_t opcode;
    unsigned differences;
    int attr_s, name_s;
} cases[] = {
    {FUSE_LOOKUP, 0, LIMIT_S, LIMIT_S},
    /* Only directories and open files time out with the cache lease. */
    {FUSE_LOOKUP, DIRECTORY, LEASE_S, LIMIT_S},
    {FUSE_LOOKUP, OPEN, LEASE_S, LIMIT_S},
    {FUSE_LOOKUP, NO_HANDLES, LEASE_S, LIMIT_S},
    {FUSE_LOOKUP, DIRECTORY | EMBEDDED, LIMIT_S, LIMIT_S},
    {FUSE_LOOKUP, LEASE_ENDED, 0, LIMIT_S},
    {FUSE_GETATTR, 0, LIMIT_S, 0},
    {FUSE_GETATTR, OPEN, LEASE_S, 0},
    {FUSE_GETATTR, UNCACHEABLE, 0, 0},
    {FUSE_LOOKUP, UNCACHEABLE, 0, LIMIT_S},
    /* The kernel's copy is stale. */
    {FUSE_LOOKUP, STALE_SIZE, 0, LIMIT_S},
    {FUSE_LOOKUP, STALE_PERMS, 0, LIMIT_S},
    {FUSE_LOOKUP, STALE_SIZE | STALE_PERMS, 0, 0},
    /* The kernel applies the reply unchecked. */
    {FUSE_CREATE, NEW_INODE, 0, LIMIT_S},
    {FUSE_CREATE, NEW_INODE | EMBEDDED, LIMIT_S, LIMIT_S},
    {FUSE_CREATE, NEW_INODE | EMBEDDED | PENDING_REPLY, 0, LIMIT_S},
    /* No OPEN follows the creation of the inode. */
    {FUSE_LOOKUP, NEW_INODE | NEW_NAME, LIMIT_S, LIMIT_S},
    {FUSE_LOOKUP, NEW_INODE | DIRECTORY, 0, LIMIT_S},
    {FUSE_LOOKUP, NEW_INODE | NO_HANDLES, 0, LIMIT_S},
    {FUSE_LOOKUP, NEW_INODE | NO_HANDLES | EMBEDDED, LIMIT_S, LIMIT_S},
    {FUSE_READDIRPLUS, NEW_INODE | DIRECTORY, LEASE_S, LIMIT_S},
    /* The inode may be evicted before the kernel applies the reply. */
    {FUSE_LOOKUP, HARD_LINK | NEW_INODE, 0, LIMIT_S},
    {FUSE_LOOKUP, HARD_LINK | NEW_KERNEL, LIMIT_S, LIMIT_S},
    {FUSE_LOOKUP, NEW_NAME, 0, LIMIT_S},
    {FUSE_LOOKUP, NEW_NAME | DIRECTORY, LEASE_S, LIMIT_S},
    {FUSE_LOOKUP, NOTIFY, 0, LIMIT_S},
    {FUSE_READDIRPLUS, NEW_NAME, LIMIT_S, LIMIT_S},
    {FUSE_READDIRPLUS, OPEN, 0, LIMIT_S},
    {FUSE_READDIRPLUS, NO_HANDLES, 0, LIMIT_S},
};

static struct reply_timeouts decide(uint32_t opcode, unsigned is)
{
    const struct kv_attr attr = {.mode = is & DIRECTORY ? S_IFDIR : S_IFREG, .nlink = is & HARD_LINK ? 2 : 1};
    const struct cache_lease lease = {.is_held = !(is & EMBEDDED), .end_ms = is & LEASE_ENDED ? 0 : LEASE_S * 1000};
    const struct inode_state state = {.is_file = !(is & DIRECTORY),
                                      .is_leased = true,
                                      .size = is & STALE_SIZE ? PART_STALE : PART_CURRENT,
                                      .perms = is & STALE_PERMS ? PART_STALE : PART_CURRENT,
                                      .reply = is & PENDING_REPLY ? REPLY_PENDING : REPLY_APPLIED};
    bool has_name = opcode != FUSE_GETATTR;
    return reply_timeouts_decide(&(struct reply_facts){.opcode = opcode,
                                                       .attr = &attr,
                                                       .attr_limit_s = LIMIT_S,
                                                       .lease = &lease,
                                                       .has_handles = !(is & NO_HANDLES),
                                                       .is_open = is & OPEN,
                                                       .is_uncacheable = is & UNCACHEABLE,
                                                       .state = has_name ? &state : NULL,
                                                       .name_limit_s = has_name ? LIMIT_S : 0,
                                                       .is_shared = !(is & EMBEDDED),
                                                       .detects_evictions = is & NEW_KERNEL,
                                                       .has_notify = is & NOTIFY,
                                                       .is_new = is & NEW_INODE,
                                                       .had_name = !(is & NEW_NAME)});
}

static void each_hazard_shortens_its_timeout(void **state)
{
    (void)state;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct reply_timeouts got = decide(cases[i].opcode, cases[i].differences);
        if (got.attr_s != cases[i].attr_s || got.name_s != cases[i].name_s)
            fail_msg("case %zu: the timeouts are %g and %g s instead of %d and %d s", i, got.attr_s, got.name_s,
                     cases[i].attr_s, cases[i].name_s);
    }
}

static void only_a_revalidation_that_cannot_sleep_gets_a_short_timeout(void **state)
{
    (void)state;
    struct inode_state file = {.is_file = true, .reply_bytes = 1};
    struct reply_facts facts = {FUSE_LOOKUP, .state = &file, .has_handles = true, .had_name = true, .is_changed = true};
    assert_true(reply_timeouts_allows_timed_name(&facts));
    file.bytes = 1 << 30;
    assert_false(reply_timeouts_allows_timed_name(&facts));
    file.bytes = 1;
    facts.is_open = true;
    facts.is_changed = false;
    assert_false(reply_timeouts_allows_timed_name(&facts)); /* this mount has written the file */
    file.reply_bytes = 0;
    assert_true(reply_timeouts_allows_timed_name(&facts));
    facts.is_changed = true;
    assert_false(reply_timeouts_allows_timed_name(&facts));
    facts.is_open = facts.has_handles = false;
    assert_false(reply_timeouts_allows_timed_name(&facts));
    facts.is_changed = false;
    facts.opcode = FUSE_READDIRPLUS;
    assert_false(reply_timeouts_allows_timed_name(&facts));
    facts.opcode = FUSE_LOOKUP;
    file.perms = PART_STALE;
    assert_false(reply_timeouts_allows_timed_name(&facts));
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(each_hazard_shortens_its_timeout),
                                       cmocka_unit_test(only_a_revalidation_that_cannot_sleep_gets_a_short_timeout)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}

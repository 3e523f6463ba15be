/* Makes the calls to the sentinels' register that register_client.h decides on. */
#include "replica/member/member_internal.h"

#include <stdio.h>

static void call_register(struct member *member, uint32_t sentinel, uint64_t expected, const struct membership *value)
{
    if (!member->host->call_register(member->host, sentinel, expected, value))
        (void)register_client_reply(&member->register_client, &member->file.membership,
                                    &(struct register_reply){.sentinel = sentinel, .is_swap = value}, member->now_ms);
}

static void call_sentinels(struct member *member, const struct register_actions *actions, uint64_t expected,
                           const struct membership *value)
{
    for (uint32_t i = 0; i < SENTINELS_MAX; i++) {
        if (actions->reads & 1u << i)
            call_register(member, i, 0, NULL);
        if (actions->swaps & 1u << i)
            call_register(member, i, expected, value);
    }
}

void member_read_register(struct member *member)
{
    struct register_actions actions = {0};
    register_client_read(&member->register_client, &member->file.membership, member->now_ms, &actions);
    call_sentinels(member, &actions, 0, NULL);
}

void member_swap_register(struct member *member, uint64_t expected, const struct membership *membership)
{
    struct register_actions actions = {0};
    bool shrinks_to_one = member_is_primary(member) && shard_config_count_in_sync(&membership->config) == 1 &&
                          shard_config_count_in_sync(&member->shard.config) > 1;
    register_client_swap(&member->register_client, &member->file.membership, membership->config.version, shrinks_to_one,
                         member->now_ms, &actions);
    call_sentinels(member, &actions, expected, membership);
}

void member_tick_register(struct member *member)
{
    struct register_actions actions = {0};
    char text[ERROR_TEXT_BYTES] = "";
    bool is_active =
        member_is_primary(member) ? member_is_serving(member, member->now_ms) : member->host->has_primary(member->host);
    uint64_t awaited = shard_awaited_member(&member->shard, member->now_ms);
    if (member_is_register_unreachable(member) && !is_active)
        member_explain_register(member, text);
    else if (awaited && !is_active)
        snprintf(text, sizeof text,
                 "min-in-sync is %u, so the primary waits until %.100s returns or another member has caught up. To "
                 "continue with fewer copies, run `kv config set min-in-sync %u`",
                 member->options.min_in_sync, membership_address(&member->file.membership, awaited),
                 shard_config_count_in_sync(&member->shard.config) - 1);
    else if (member->file.state == DISK_OUTDATED && !is_active)
        snprintf(text, sizeof text,
                 "this node's data directory is outdated, and it waits for a member with newer data. If there is none, "
                 "run `kv promote --force` here");
    member_set_blocked(member, text);
    if (member_is_monitored(member) && !member->file.is_sub)
        register_client_tick(&member->register_client, &member->file.membership, is_active, member->now_ms, &actions);
    call_sentinels(member, &actions, 0, NULL);
}

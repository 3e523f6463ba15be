#include "kvcore/topology/membership.h"

#include "kvcore/base/check.h"
#include "kvcore/topology/member_address.h"
#include "kvcore/topology/peer_codec.h"

#include <stdio.h>
#include <string.h>

enum { EPOCH_VERSION_BITS = 20 };

static uint32_t index_of(const struct shard_config *config, uint64_t node)
{
    uint32_t i = 0;
    while (i < config->count && config->members[i].node != node)
        i++;
    return i;
}

const struct shard_member *shard_config_find(const struct shard_config *config, uint64_t node)
{
    uint32_t i = index_of(config, node);
    return i < config->count ? &config->members[i] : NULL;
}

static bool has_primary(const struct shard_config *config)
{
    const struct shard_member *primary = shard_config_find(config, config->primary);
    return primary && primary->in_sync;
}

uint32_t shard_config_count_in_sync(const struct shard_config *config)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < config->count; i++)
        count += config->members[i].in_sync;
    return count;
}

const char *membership_address(const struct membership *membership, uint64_t node)
{
    uint32_t i = index_of(&membership->config, node);
    return i < membership->config.count ? membership->addresses[i] : "";
}

void sentinel_list_format(const struct sentinel_list *list, char *ret_text, size_t text_bytes)
{
    size_t len = 0;
    ret_text[0] = '\0';
    for (uint32_t i = 0; i < list->count && len < text_bytes; i++)
        len += (size_t)snprintf(ret_text + len, text_bytes - len, "%s%s", i ? ", " : "", list->addresses[i]);
}

bool sentinel_list_contains(const struct sentinel_list *list, const char *address)
{
    for (uint32_t i = 0; i < list->count; i++)
        if (strcmp(list->addresses[i], address) == 0)
            return true;
    return false;
}

bool sentinel_list_equal(const struct sentinel_list *a, const struct sentinel_list *b)
{
    for (uint32_t i = 0; a->count == b->count && i < a->count; i++)
        if (strcmp(a->addresses[i], b->addresses[i]) != 0)
            return false;
    return a->count == b->count;
}

bool membership_set_address(struct membership *membership, uint64_t node, uint64_t incarnation, const char *address)
{
    uint32_t i = index_of(&membership->config, node);
    if (i == SHARD_MEMBERS_MAX)
        return false;
    if (i == membership->config.count)
        membership->config.members[membership->config.count++] = (struct shard_member){node, incarnation, false};
    memset(membership->addresses[i], 0, MEMBER_ADDRESS_BYTES);
    strncpy(membership->addresses[i], address, MEMBER_ADDRESS_BYTES - 1);
    return true;
}

void membership_clear_address(struct membership *membership, uint64_t node)
{
    uint32_t i = index_of(&membership->config, node);
    if (i < membership->config.count)
        memset(membership->addresses[i], 0, MEMBER_ADDRESS_BYTES);
}

static void remove_voter(struct quorum *quorum, uint32_t at)
{
    uint32_t below = (1u << at) - 1;
    quorum->voters = (quorum->voters & below) | (quorum->voters >> 1 & ~below);
}

void membership_remove(struct membership *membership, uint64_t node)
{
    uint32_t i = index_of(&membership->config, node);
    if (i == membership->config.count)
        return;
    remove_voter(&membership->quorum, i);
    remove_voter(&membership->next_quorum, i);
    size_t following = --membership->config.count - i;
    memmove(&membership->config.members[i], &membership->config.members[i + 1],
            following * sizeof membership->config.members[0]);
    memmove(membership->addresses[i], membership->addresses[i + 1], following * sizeof membership->addresses[0]);
}

void membership_set_config(struct membership *membership, const struct shard_config *config)
{
    struct membership before = *membership;
    memset(membership->addresses, 0, sizeof membership->addresses);
    membership->config = *config;
    for (uint32_t i = 0; i < config->count; i++)
        memcpy(membership->addresses[i], membership_address(&before, config->members[i].node),
               strlen(membership_address(&before, config->members[i].node)));
}

uint64_t shard_config_next_version(const struct shard_config *before, uint64_t epoch)
{
    uint64_t first = epoch << EPOCH_VERSION_BITS;
    return first > before->version ? first : before->version + 1;
}

int sentinel_group_encode(struct buf *out, const struct sentinel_group *group)
{
    int rc = PEER_CODEC_PUT(out, group->registers_id, group->since, group->sentinels.count);
    for (uint32_t i = 0; rc == 0 && i < group->sentinels.count; i++)
        rc = peer_codec_put_bytes(out, bytes_of(group->sentinels.addresses[i]));
    return rc < 0 ? rc : peer_codec_put_bytes(out, bytes_of(group->name));
}

void sentinel_group_decode(struct decode *decode, struct sentinel_group *ret_group)
{
    ret_group->registers_id = decode_varint(decode);
    ret_group->since = decode_varint(decode);
    ret_group->sentinels.count = (uint32_t)decode_varint_to(decode, SENTINELS_MAX);
    for (uint32_t i = 0; i < ret_group->sentinels.count; i++)
        peer_codec_get_text(decode, ret_group->sentinels.addresses[i], MEMBER_ADDRESS_BYTES);
    peer_codec_get_text(decode, ret_group->name, sizeof ret_group->name);
    decode->bad |= ret_group->registers_id && (!ret_group->sentinels.count || !ret_group->name[0]);
}

int membership_encode(struct buf *out, const struct membership *membership)
{
    const struct shard_config *config = &membership->config;
    int rc = PEER_CODEC_PUT(out, membership->shard, config->version, config->epoch, config->primary, config->count);
    for (uint32_t i = 0; rc == 0 && i < config->count; i++) {
        rc = PEER_CODEC_PUT(out, config->members[i].node, config->members[i].incarnation, config->members[i].in_sync);
        if (rc == 0)
            rc = peer_codec_put_bytes(out, bytes_of(membership->addresses[i]));
    }
    if (rc == 0)
        rc = PEER_CODEC_PUT(out, config->cause, config->old_primary);
    return rc < 0 ? rc : sentinel_group_encode(out, &membership->group);
}

void membership_decode(struct decode *decode, struct membership *ret_membership)
{
    memset(ret_membership, 0, sizeof *ret_membership);
    struct shard_config *config = &ret_membership->config;
    ret_membership->shard = decode_varint(decode);
    config->version = decode_varint(decode);
    config->epoch = decode_varint(decode);
    config->primary = decode_varint(decode);
    config->count = (uint32_t)decode_varint_to(decode, SHARD_MEMBERS_MAX);
    for (uint32_t i = 0; i < config->count && !decode->bad; i++) {
        config->members[i].node = decode_varint(decode);
        config->members[i].incarnation = decode_varint(decode);
        config->members[i].in_sync = decode_varint_to(decode, 1);
        peer_codec_get_text(decode, ret_membership->addresses[i], MEMBER_ADDRESS_BYTES);
        member_address_normalize(ret_membership->addresses[i]);
        decode->bad |= !config->members[i].node || index_of(config, config->members[i].node) != i;
    }

    /* Version 0 means that there is no configuration. With an epoch, it would count as newer than a valid one. */
    decode->bad |= config->version ? !has_primary(config) : config->epoch || config->primary;
    if (!peer_codec_has_more(decode))
        return; /* written by a version of kvfs that had no sentinels */
    config->cause = (enum epoch_cause)decode_varint_to(decode, CAUSE_UNCLEAN_FAILOVER);
    config->old_primary = decode_varint(decode);
    sentinel_group_decode(decode, &ret_membership->group);
}

int membership_encode_quorums(struct buf *out, const struct membership *membership)
{
    return PEER_CODEC_PUT(out, membership->quorum.voters, membership->quorum.size, membership->next_quorum.voters,
                          membership->next_quorum.size);
}

static struct quorum decode_quorum(struct decode *decode, uint32_t count)
{
    uint32_t voters = (uint32_t)decode_varint_to(decode, (1u << count) - 1);
    return (struct quorum){voters, (uint32_t)decode_varint_to(decode, (uint64_t)__builtin_popcount(voters))};
}

void membership_decode_quorums(struct decode *decode, struct membership *membership)
{
    if (!peer_codec_has_more(decode))
        return;
    membership->quorum = decode_quorum(decode, membership->config.count);
    membership->next_quorum = decode_quorum(decode, membership->config.count);
}

int membership_to_value(const struct membership *membership, uint64_t request, struct buf *bytes,
                        struct register_value *ret_value)
{
    CHECK(has_primary(&membership->config)); /* such a value could not be decoded, and so could never be replaced */
    int rc = PEER_CODEC_PUT(bytes, PEER_CODEC_VERSION);
    if (rc == 0)
        rc = membership_encode(bytes, membership);
    if (rc == 0)
        *ret_value = (struct register_value){membership->config.version, request, buf_bytes(bytes)};
    return rc;
}

int membership_from_value(const struct register_value *value, struct membership *ret_membership)
{
    memset(ret_membership, 0, sizeof *ret_membership);
    if (!value->version)
        return 0;
    struct decode decode = peer_codec_begin(value->bytes);
    membership_decode(&decode, ret_membership);
    decode.bad |= ret_membership->config.version != value->version;
    return peer_codec_end(&decode);
}

struct log_position log_position_decode(struct decode *decode)
{
    uint64_t epoch = decode_varint(decode);
    return (struct log_position){epoch, decode_varint(decode)};
}

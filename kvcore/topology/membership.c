#include "kvcore/topology/membership.h"

#include "kvcore/base/check.h"
#include "kvcore/topology/member_address.h"
#include "kvcore/topology/peer_codec.h"

#include <stdio.h>
#include <string.h>

enum { VERSIONS_OF_AN_EPOCH_BITS = 20 };

static uint32_t place_of(const struct shard_config *config, uint64_t node)
{
    uint32_t i = 0;
    while (i < config->count && config->members[i].node != node)
        i++;
    return i;
}

const struct shard_member *shard_config_find(const struct shard_config *config, uint64_t node)
{
    uint32_t i = place_of(config, node);
    return i < config->count ? &config->members[i] : NULL;
}

static bool has_primary(const struct shard_config *config)
{
    const struct shard_member *primary = shard_config_find(config, config->primary);
    return primary && primary->in_sync;
}

const char *roster_address(const struct roster *roster, uint64_t node)
{
    uint32_t i = place_of(&roster->config, node);
    return i < roster->config.count ? roster->addresses[i] : "";
}

void sentinel_list_text(const struct sentinel_list *list, char *ret_text, size_t text_bytes)
{
    size_t len = 0;
    ret_text[0] = '\0';
    for (uint32_t i = 0; i < list->count && len < text_bytes; i++)
        len += (size_t)snprintf(ret_text + len, text_bytes - len, "%s%s", i ? ", " : "", list->addresses[i]);
}

bool sentinel_list_is_same(const struct sentinel_list *a, const struct sentinel_list *b)
{
    for (uint32_t i = 0; a->count == b->count && i < a->count; i++)
        if (strcmp(a->addresses[i], b->addresses[i]) != 0)
            return false;
    return a->count == b->count;
}

bool roster_name(struct roster *roster, uint64_t node, uint64_t incarnation, const char *address)
{
    uint32_t i = place_of(&roster->config, node);
    if (i == SHARD_MEMBERS_MAX)
        return false;
    if (i == roster->config.count)
        roster->config.members[roster->config.count++] = (struct shard_member){node, incarnation, false};
    memset(roster->addresses[i], 0, ROSTER_ADDRESS_BYTES);
    strncpy(roster->addresses[i], address, ROSTER_ADDRESS_BYTES - 1);
    return true;
}

void roster_name_nowhere(struct roster *roster, uint64_t node)
{
    uint32_t i = place_of(&roster->config, node);
    if (i < roster->config.count)
        memset(roster->addresses[i], 0, ROSTER_ADDRESS_BYTES);
}

void roster_remove(struct roster *roster, uint64_t node)
{
    uint32_t i = place_of(&roster->config, node);
    if (i == roster->config.count)
        return;
    size_t behind = --roster->config.count - i;
    memmove(&roster->config.members[i], &roster->config.members[i + 1], behind * sizeof roster->config.members[0]);
    memmove(roster->addresses[i], roster->addresses[i + 1], behind * sizeof roster->addresses[0]);
}

void roster_configure(struct roster *roster, const struct shard_config *config)
{
    struct roster before = *roster;
    memset(roster->addresses, 0, sizeof roster->addresses);
    roster->config = *config;
    for (uint32_t i = 0; i < config->count; i++)
        memcpy(roster->addresses[i], roster_address(&before, config->members[i].node),
               strlen(roster_address(&before, config->members[i].node)));
}

uint64_t roster_version(const struct shard_config *before, uint64_t epoch)
{
    uint64_t first = epoch << VERSIONS_OF_AN_EPOCH_BITS;
    return first > before->version ? first : before->version + 1;
}

int roster_home_encode(struct buf *out, const struct roster_home *home)
{
    int rc = PACKED_PUT(out, home->registers_id, home->since, home->sentinels.count);
    for (uint32_t i = 0; rc == 0 && i < home->sentinels.count; i++)
        rc = packed_put_bytes(out, bytes_of(home->sentinels.addresses[i]));
    return rc < 0 ? rc : packed_put_bytes(out, bytes_of(home->name));
}

void roster_home_decode(struct decode *decode, struct roster_home *ret_home)
{
    ret_home->registers_id = decode_varint(decode);
    ret_home->since = decode_varint(decode);
    ret_home->sentinels.count = (uint32_t)decode_varint_to(decode, SENTINELS_MAX);
    for (uint32_t i = 0; i < ret_home->sentinels.count; i++)
        packed_get_text(decode, ret_home->sentinels.addresses[i], ROSTER_ADDRESS_BYTES);
    packed_get_text(decode, ret_home->name, sizeof ret_home->name);
    decode->bad |= ret_home->registers_id && (!ret_home->sentinels.count || !ret_home->name[0]);
}

int roster_encode(struct buf *out, const struct roster *roster)
{
    const struct shard_config *config = &roster->config;
    int rc = PACKED_PUT(out, roster->shard, config->version, config->epoch, config->primary, config->count);
    for (uint32_t i = 0; rc == 0 && i < config->count; i++) {
        rc = PACKED_PUT(out, config->members[i].node, config->members[i].incarnation, config->members[i].in_sync);
        if (rc == 0)
            rc = packed_put_bytes(out, bytes_of(roster->addresses[i]));
    }
    if (rc == 0)
        rc = PACKED_PUT(out, config->cause, config->former);
    return rc < 0 ? rc : roster_home_encode(out, &roster->home);
}

void roster_decode(struct decode *decode, struct roster *ret_roster)
{
    memset(ret_roster, 0, sizeof *ret_roster);
    struct shard_config *config = &ret_roster->config;
    ret_roster->shard = decode_varint(decode);
    config->version = decode_varint(decode);
    config->epoch = decode_varint(decode);
    config->primary = decode_varint(decode);
    config->count = (uint32_t)decode_varint_to(decode, SHARD_MEMBERS_MAX);
    for (uint32_t i = 0; i < config->count && !decode->bad; i++) {
        config->members[i].node = decode_varint(decode);
        config->members[i].incarnation = decode_varint(decode);
        config->members[i].in_sync = decode_varint_to(decode, 1);
        packed_get_text(decode, ret_roster->addresses[i], ROSTER_ADDRESS_BYTES);
        member_address_normalize(ret_roster->addresses[i]);
        decode->bad |= !config->members[i].node || place_of(config, config->members[i].node) != i;
    }
    decode->bad |= config->version && !has_primary(config);
    if (!packed_has_more(decode))
        return; /* of a kvfs without sentinels */
    config->cause = (enum shard_cause)decode_varint_to(decode, SHARD_SALVAGED);
    config->former = decode_varint(decode);
    roster_home_decode(decode, &ret_roster->home);
}

int roster_to_value(const struct roster *roster, uint64_t request, struct buf *bytes, struct register_value *ret_value)
{
    CHECK(has_primary(&roster->config)); /* nobody could read it, and so nobody could replace it */
    int rc = PACKED_PUT(bytes, PACKED_VERSION);
    if (rc == 0)
        rc = roster_encode(bytes, roster);
    if (rc == 0)
        *ret_value = (struct register_value){roster->config.version, request, buf_bytes(bytes)};
    return rc;
}

int roster_from_value(const struct register_value *value, struct roster *ret_roster)
{
    memset(ret_roster, 0, sizeof *ret_roster);
    if (!value->version)
        return 0;
    struct decode decode = packed_begin(value->bytes);
    roster_decode(&decode, ret_roster);
    decode.bad |= ret_roster->config.version != value->version;
    return packed_end(&decode);
}

struct shard_place shard_place_decode(struct decode *decode)
{
    uint64_t epoch = decode_varint(decode);
    return (struct shard_place){epoch, decode_varint(decode)};
}

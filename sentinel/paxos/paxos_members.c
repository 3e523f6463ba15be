#include "sentinel/paxos/paxos_members.h"

#include "kvcore/base/check.h"
#include "kvcore/topology/member_address.h"

#include <stdio.h>
#include <xxhash.h>

int paxos_members_find(const struct paxos_members *members, uint64_t id)
{
    for (unsigned i = 0; i < members->list.count; i++)
        if (members->ids[i] == id)
            return (int)i;
    return -1;
}

int paxos_address_find(const struct sentinel_list *list, const char *address)
{
    for (unsigned i = 0; i < list->count; i++)
        if (member_address_equal(list->addresses[i], address))
            return (int)i;
    return -1;
}

bool paxos_members_are_majority(const struct paxos_members *members, unsigned mask)
{
    return 2 * (unsigned)__builtin_popcount(mask) > members->list.count;
}

void paxos_members_bootstrap(const struct sentinel_list *list, const uint64_t *ids, struct paxos_members *ret_members)
{
    uint64_t hash = 0;
    *ret_members = (struct paxos_members){.version = 1, .list.count = list->count};
    for (unsigned i = 0; i < list->count; i++) {
        unsigned index = 0;
        for (unsigned other = 0; other < list->count; other++)
            index += ids[other] < ids[i];
        ret_members->ids[index] = ids[i];
        memcpy(ret_members->list.addresses[index], list->addresses[i], MEMBER_ADDRESS_BYTES);
        hash += XXH64(list->addresses[i], strlen(list->addresses[i]), ids[i]);
    }
    ret_members->registers_id = hash ? hash : 1;
}

uint64_t paxos_addresses_hash(const struct sentinel_list *list)
{
    uint64_t hash = 0;
    for (unsigned i = 0; i < list->count; i++)
        hash += XXH64(list->addresses[i], strlen(list->addresses[i]), 0);
    return hash;
}

void paxos_members_put(struct paxos_members *members, uint64_t id, const char *address)
{
    int known = paxos_members_find(members, id);
    unsigned index = known < 0 ? members->list.count++ : (unsigned)known;
    CHECK(index < SENTINELS_MAX);
    members->ids[index] = id;
    snprintf(members->list.addresses[index], MEMBER_ADDRESS_BYTES, "%s", address);
    members->version++;
}

void paxos_members_drop(struct paxos_members *members, unsigned index)
{
    CHECK(index < members->list.count && members->list.count > 1);
    size_t following = --members->list.count - index;
    memmove(members->ids + index, members->ids + index + 1, following * sizeof members->ids[0]);
    memmove(members->list.addresses + index, members->list.addresses + index + 1, following * MEMBER_ADDRESS_BYTES);
    members->version++;
}

int paxos_members_encode(struct buf *out, const struct paxos_members *members)
{
    int rc = PEER_CODEC_PUT(out, members->registers_id, members->version, members->list.count);
    for (unsigned i = 0; rc == 0 && i < members->list.count; i++) {
        rc = PEER_CODEC_PUT(out, members->ids[i]);
        if (rc == 0)
            rc = peer_codec_put_bytes(out, bytes_of(members->list.addresses[i]));
    }
    return rc;
}

void paxos_members_decode(struct decode *decode, struct paxos_members *ret_members)
{
    *ret_members = (struct paxos_members){.registers_id = decode_varint(decode)};
    ret_members->version = decode_varint(decode);
    unsigned count = (unsigned)decode_varint_to(decode, SENTINELS_MAX);
    decode->bad |= !ret_members->registers_id != !count || !ret_members->version != !count;
    for (unsigned i = 0; i < count; i++) {
        uint64_t id = decode_varint(decode);
        decode->bad |= !id || paxos_members_find(ret_members, id) >= 0;
        peer_codec_get_text(decode, ret_members->list.addresses[i], MEMBER_ADDRESS_BYTES);
        ret_members->ids[ret_members->list.count++] = id;
    }
}

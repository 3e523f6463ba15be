/* The list of the sentinels that vote on the built-in registers (paxos.h). Two lists in a row differ in one member, so
 * each majority of the one shares a member with each majority of the other. Pure. */
#ifndef KV_SENTINEL_PAXOS_PAXOS_MEMBERS_H
#define KV_SENTINEL_PAXOS_PAXOS_MEMBERS_H

#include "kvcore/topology/membership.h"
#include "kvcore/topology/peer_codec.h"

struct paxos_members {
    uint64_t registers_id; /* 0: there is no list */
    uint64_t version;      /* 1 at the founding */
    struct sentinel_list list;
    uint64_t ids[SENTINELS_MAX]; /* of the acceptors at list.addresses; never 0 */
};

/* Each returns the member's place in the list, or -1. */
int paxos_members_find(const struct paxos_members *members, uint64_t id);
int paxos_address_find(const struct sentinel_list *list, const char *address);

/* `places` has a bit for each place in the list. */
bool paxos_members_are_majority(const struct paxos_members *members, unsigned places);

/* The first list, of the acceptors ids[i] at list->addresses[i]. The order of the arguments makes no difference. */
void paxos_members_found(const struct sentinel_list *list, const uint64_t *ids, struct paxos_members *ret_members);
/* A hash of the addresses, whatever their order. */
uint64_t paxos_addresses_hash(const struct sentinel_list *list);

/* Each makes the next version. `put` adds a member, for which there must be room, or gives it another address. */
void paxos_members_put(struct paxos_members *members, uint64_t id, const char *address);
void paxos_members_drop(struct paxos_members *members, unsigned place);

/* As a part of a message (peer_codec.h). -ENOMEM. */
int paxos_members_encode(struct buf *out, const struct paxos_members *members);
void paxos_members_decode(struct decode *decode, struct paxos_members *ret_members);

#endif

/* The state that all parts of the Paxos core share: the next tick, the published member list, and the watches. */
#include "sentinel/paxos/paxos_internal.h"

/* SplitMix64 (Steele, Lea and Flood 2014), modified to never return 0. */
uint64_t paxos_random(struct paxos *paxos)
{
    uint64_t mixed = paxos->random_state += 0x9e3779b97f4a7c15;
    mixed = (mixed ^ mixed >> 30) * 0xbf58476d1ce4e5b9;
    mixed = (mixed ^ mixed >> 27) * 0x94d049bb133111eb;
    return mixed ? mixed ^ mixed >> 31 : 1;
}

void paxos_wake(struct paxos *paxos)
{
    if (paxos->is_ticking)
        paxos->wake_ms = paxos->now_ms;
    else if (!paxos->is_closing)
        paxos->host->wake(paxos->host);
}

bool paxos_is_due(struct paxos *paxos, int64_t at_ms)
{
    if (at_ms > paxos->now_ms && at_ms < paxos->wake_ms)
        paxos->wake_ms = at_ms;
    return at_ms <= paxos->now_ms;
}

void paxos_publish_state(struct paxos *paxos)
{
    if (paxos->published.version != paxos->members->version) {
        struct paxos_contact contacts[SENTINELS_MAX] = {0};
        for (unsigned i = 0; i < paxos->members->list.count; i++) {
            int was = paxos_members_find(&paxos->published, paxos->members->ids[i]);
            if (was >= 0)
                contacts[i] = paxos->contacts[was];
        }
        memcpy(paxos->contacts, contacts, sizeof contacts);
        paxos->published = *paxos->members;
        paxos->registers.id = paxos->members->registers_id;
        paxos->registers.sentinels = paxos->members->list;
        paxos->bootstrap.begin_ms = INT64_MIN; /* send the new list to the other members immediately */
        paxos_wake(paxos);
    }
    struct errmsg errmsg;
    paxos->registers.is_outside = paxos_errors_describe_state(paxos, &errmsg);
    errmsg_copy(&errmsg, paxos->registers.last_error, sizeof paxos->registers.last_error);
}

void paxos_learn(struct paxos *paxos, const struct paxos_members *members)
{
    paxos_acceptor_learn(&paxos->acceptor, members);
    paxos_publish_state(paxos);
}

void paxos_notify_watchers(struct paxos *paxos, const char *name, uint64_t version, bool is_chosen)
{
    struct paxos_watch *watch;
    LIST_FOREACH(watch, &paxos->watches, list) {
        if (version <= watch->version || strcmp(watch->name, name) != 0)
            continue;
        watch->version = is_chosen ? version : watch->version;
        watch->is_due = true;
        paxos_wake(paxos);
    }
}

void paxos_observe_value(struct paxos *paxos, const char *name, const struct register_value *value)
{
    paxos_notify_watchers(paxos, name, value->version, true);
    if (strcmp(name, PAXOS_MEMBERS_NAME) != 0 || !value->version)
        return;
    struct paxos_members members;
    struct decode decode = peer_codec_begin(value->bytes);
    paxos_members_decode(&decode, &members);
    if (!decode.bad)
        paxos_learn(paxos, &members);
}

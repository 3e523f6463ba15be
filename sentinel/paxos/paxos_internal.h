/* What the files behind paxos.h share. */
#ifndef KV_SENTINEL_PAXOS_PAXOS_INTERNAL_H
#define KV_SENTINEL_PAXOS_PAXOS_INTERNAL_H

#include "kvcore/base/error.h"
#include "kvcore/topology/locator.h"
#include "sentinel/paxos/paxos.h"
#include "sentinel/paxos/paxos_acceptor.h"

enum { PAXOS_CALLS_MAX = 4096 /* gets and swaps that wait */, PAXOS_REFUSAL_BYTES = 128 };

/* One request to all members, which is repeated to those who have not decided on it. */
struct paxos_poll {
    uint64_t tag;
    uint64_t version;         /* of the list; the poll is void under any other */
    unsigned granted, outbid; /* a bit for each place in the list */
    int64_t repeat_ms, pause_ms;
};

/* A member's last answer. */
struct paxos_contact {
    uint64_t serial; /* paxos->serial when it came; 0: none has */
    enum paxos_verdict verdict;
};

struct paxos_founding {
    uint64_t tag;
    int64_t begin_ms, repeat_ms; /* of the next greeting, and of the next repetition of this one */
    /* The answers of those without a list, by their place in the configuration. */
    uint64_t ids[SENTINELS_MAX], configured[SENTINELS_MAX];
    char refusals[SENTINELS_MAX][PAXOS_REFUSAL_BYTES]; /* of this greeting, by the same places; "": none */
    struct errmsg obstacle;                            /* to the founding */
    char own_address[MEMBER_ADDRESS_BYTES];            /* "": not known */
};

/* The search for members that have moved. */
struct paxos_locating {
    struct locator locator;
    uint64_t version;            /* of the list that the next three fields refer to */
    unsigned awaited, missing;   /* a bit for each place: no reply to this greeting yet; none to the previous one */
    struct sentinel_list routes; /* the list with the addresses that were found */
    unsigned next_shard;         /* of the slot map, whose hosts are tried next */
    int64_t tick_ms, retry_ms;   /* of the next probes, and of the next attempt to change the list */
};

struct paxos_watch {
    LIST_ENTRY(paxos_watch) list;
    char name[REGISTER_NAME_BYTES];
    uint64_t version; /* the highest that a call has found */
    bool is_due;
    void (*on_change)(void *user);
    void *user;
};

struct paxos {
    struct registers registers; /* first, so that it points to the whole */
    struct paxos_host *host;
    struct sentinel_list configured;
    struct paxos_acceptor acceptor;
    const struct paxos_members *members; /* the acceptor's */
    struct paxos_members shown;          /* the list that `registers` and `contacts` are about */
    struct paxos_contact contacts[SENTINELS_MAX];
    struct paxos_founding founding;
    struct paxos_locating locating;
    struct paxos_change *change; /* NULL: none is under way */
    TAILQ_HEAD(, paxos_round) rounds;
    LIST_HEAD(, paxos_watch) watches;
    unsigned call_count;
    uint64_t serial;            /* rises with each call */
    struct paxos_ballot ballot; /* the highest counter used or seen, and this run */
    uint64_t chance;
    struct buf own_requests; /* packed; its own acceptor answers them in the next tick */
    int64_t now_ms, wake_ms;
    bool is_ticking, is_closing;
};

/* paxos.c */
uint64_t paxos_random(struct paxos *paxos);
/* Asks for a tick at once. */
void paxos_wake(struct paxos *paxos);
/* In a tick: has this time come? If not, a tick is due then. */
bool paxos_is_due(struct paxos *paxos, int64_t at_ms);
void paxos_learn(struct paxos *paxos, const struct paxos_members *members);
/* A call has found this value. */
void paxos_found(struct paxos *paxos, const char *name, const struct register_value *value);

/* paxos_poll.c. Each of the sends fills in the list and the addressee. */
void paxos_send(struct paxos *paxos, const char *address, uint64_t addressee, struct paxos_message *request);
void paxos_poll_begin(struct paxos *paxos, struct paxos_poll *poll);
/* Sends the request, if that is due. */
void paxos_poll_send(struct paxos *paxos, struct paxos_poll *poll, struct paxos_message *request);
/* Does the answer belong to this poll, and grant the request for the first time? It counts after paxos_poll_count. */
bool paxos_poll_is_grant(const struct paxos *paxos, const struct paxos_poll *poll, const struct paxos_message *answer);
void paxos_poll_count(const struct paxos *paxos, struct paxos_poll *poll, const struct paxos_message *answer);

/* paxos_proposer.c */
enum paxos_call_kind { PAXOS_GET, PAXOS_SWAP, PAXOS_REWRITE /* a get that always writes the value back */ };
int paxos_proposer_call(struct paxos *paxos, enum paxos_call_kind kind, const char *name, uint64_t expected,
                        const struct register_value *value, registers_on_value *on_value, void *user);
void paxos_proposer_take(struct paxos *paxos, const struct paxos_message *answer);
void paxos_proposer_tick(struct paxos *paxos);
void paxos_proposer_close(struct paxos *paxos);

/* paxos_bootstrap.c */
void paxos_founding_take(struct paxos *paxos, const struct paxos_message *answer);
void paxos_founding_tick(struct paxos *paxos);

/* paxos_locate.c */
/* Where the members are reached: the list, with the new addresses of those that have moved. */
const struct sentinel_list *paxos_locate_routes(const struct paxos *paxos);
/* Missing members may be on this host; an IPv6 address is in brackets. */
void paxos_locate_try_host(struct paxos *paxos, struct bytes host);
/* A new greeting begins. */
void paxos_locate_greeting(struct paxos *paxos);
/* Takes a reply to PAXOS_HELLO. */
void paxos_locate_take(struct paxos *paxos, const struct paxos_message *reply);
void paxos_locate_tick(struct paxos *paxos);

/* paxos_reconfig.c */
/* Starts to write paxos_locate_routes into the list. */
int paxos_change_begin_readdress(struct paxos *paxos, registers_on_done *on_done, void *user);
int paxos_change_begin(struct paxos *paxos, bool adds, const char *address, registers_on_done *on_done, void *user);
/* Where the member at this place is reached: while it is being moved, at its new address. */
const char *paxos_change_route(const struct paxos *paxos, unsigned place);
void paxos_change_take(struct paxos *paxos, const struct paxos_message *answer);
void paxos_change_refused(struct paxos *paxos, const char *address, const char *why);
void paxos_change_tick(struct paxos *paxos);
void paxos_change_close(struct paxos *paxos);

/* paxos_errors.c. */
/* Appends the addresses at these places, with `joint` between them. */
void paxos_words_list(struct errmsg *errmsg, const struct sentinel_list *list, unsigned places, const char *joint);
/* Why a call has failed that began at this serial. Returns its error. */
int paxos_words_failure(const struct paxos *paxos, uint64_t serial, struct errmsg *errmsg);
void paxos_words_trouble(const struct paxos *paxos, struct errmsg *errmsg);

#endif

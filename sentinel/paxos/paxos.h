/* The built-in registers: CASPaxos (Rystsov 2018) among the sentinels, each of which is an acceptor and a proposer.
 * This core has no sockets and no clock. Its host carries its messages and tells it the time; paxos_uv.c does that with
 * libuv, a test under virtual time.
 *
 *   host A                                                 host B
 *   paxos_tick ──> send(address of B, request) ──────────> registers->ops->serve(request, &answer)
 *   paxos_deliver(answer) <───────────────────────────────────┘
 *
 * Messages may be lost, late, repeated and out of order. Calls, requests and answers are only noted when they come,
 * and `wake` asks for a tick: all messages are sent, and all callbacks fire, inside paxos_tick. An idle member wakes
 * every PAXOS_GREETING_MS, and sends one message to each of the others.
 *
 *   paxos_acceptor.c   votes, and keeps them on disk       paxos_bootstrap.c   the first list, and news of later ones
 *   paxos_proposer.c   get and swap                        paxos_reconfig.c     add and remove
 *   paxos_poll.c       asks the members, and counts        paxos_errors.c      what is wrong, for people
 *   paxos_locate.c     finds members that have moved
 */
#ifndef KV_SENTINEL_PAXOS_PAXOS_H
#define KV_SENTINEL_PAXOS_PAXOS_H

#include "kvcore/base/errmsg.h"
#include "kvcore/os/disk.h"
#include "sentinel/core/registers.h"

enum { PAXOS_GREETING_MS = 2000 };

struct paxos;

/* None of these may call the core. */
struct paxos_host {
    /* The bytes are borrowed for the call. They should be on their way before the next tick, in which this sentinel's
     * own acceptor waits for its disk. */
    void (*send)(struct paxos_host *host, const char *address, struct bytes request);
    /* Asks for a tick at once, whatever the last one has returned. */
    void (*wake)(struct paxos_host *host);
    /* Does the work of registers->ops->free: calls paxos_free, later. NULL if nobody uses that operation. */
    void (*close)(struct paxos_host *host, void (*on_closed)(void *user), void *user);
};

/* Borrows `host` and `disk`. All chance comes from `seed`, which must differ at each start of each sentinel. The first
 * tick is due at once. Negative with a sentence in `errmsg`. */
int paxos_new(struct paxos_host *host, struct disk *disk, const struct sentinel_list *configured, uint64_t seed,
              struct paxos **ret_paxos, struct errmsg *errmsg);
/* Ends all calls with -ECANCELED. Not from a callback. Accepts NULL. */
void paxos_free(struct paxos *paxos);

/* The operations of registers.h, `serve` among them. */
struct registers *paxos_registers(struct paxos *paxos);

/* Takes the answer to a request that was sent. -EPROTO. */
int paxos_deliver(struct paxos *paxos, struct bytes answer);

/* What runs at this address has refused a request, for this reason. That is kept for messages to people only.
 * Returns false if the address was only a guess at where a member has moved. */
bool paxos_refused(struct paxos *paxos, const char *address, const char *why);

/* Does what is due. Returns when the next tick is due, which may be `now_ms`. */
int64_t paxos_tick(struct paxos *paxos, int64_t now_ms);

#endif

/* The roster of a shard: its configuration (replica/sync/shard.h), and what its members need to find each other.
 * Members and sentinels tell it to each other. Pure. */
#ifndef KV_TOPOLOGY_MEMBERSHIP_H
#define KV_TOPOLOGY_MEMBERSHIP_H

#include "kvcore/base/buf.h"
#include "kvcore/base/code.h"
#include "kvcore/topology/register_value.h"

enum { ROSTER_ADDRESS_BYTES = 264 }; /* a host name of 255 bytes, a colon, the port, and the end */

enum { SHARD_MEMBERS_MAX = 16 };

/* A place in a shard's log: the record `index`, written in `epoch`. Two logs that both have it are equal up to there.
 * */
struct shard_place {
    uint64_t epoch, index;
};

/* Is the log that ends at `a` further on than the one that ends at `b`? */
static inline bool shard_is_ahead(struct shard_place a, struct shard_place b)
{
    return a.epoch != b.epoch ? a.epoch > b.epoch : a.index > b.index;
}

struct shard_member {
    uint64_t node; /* its id; never 0 */
    uint64_t
        incarnation; /* a higher one whenever records that it has acknowledged may be lost: after each restart of its
                           * machine, and when its log is damaged or removed */
    bool in_sync;
};

/* How an epoch has come about. The numbers are stored. */
enum shard_cause {
    SHARD_RENEWED,  /* the primary has taken it: at its start, or since a member had promised a higher one */
    SHARD_HANDED,   /* the former primary has handed over */
    SHARD_FAILED,   /* the former primary has failed, and a member with every acknowledged change was named */
    SHARD_SALVAGED, /* the same, but acknowledged changes may be missing */
};

struct shard_config {
    uint64_t version; /* 0: there is none */
    uint64_t epoch;
    uint64_t primary; /* the id of a member that is in sync */
    uint32_t count;
    struct shard_member members[SHARD_MEMBERS_MAX];
    enum shard_cause cause; /* of the epoch */
    uint64_t former;        /* the primary of the epoch before; 0: there was none */
};

/* NULL: no member has this id. */
const struct shard_member *shard_config_find(const struct shard_config *config, uint64_t node);

struct sentinel_list {
    uint32_t count;
    char addresses[SENTINELS_MAX][ROSTER_ADDRESS_BYTES]; /* HOST:PORT */
};

/* Where sentinels keep a shard's roster. */
struct roster_home {
    uint64_t registers_id; /* 0: no sentinels watch the shard, and its primary keeps the roster */
    uint64_t since;        /* the first version with this home, which the primary has made */
    char name[REGISTER_NAME_BYTES];
    struct sentinel_list sentinels;
};

struct roster {
    uint64_t shard; /* a random number that its members share; 0: there is no shard */
    struct shard_config config;
    char addresses[SHARD_MEMBERS_MAX][ROSTER_ADDRESS_BYTES]; /* HOST:PORT of config.members[i] */
    struct roster_home home;
};

/* The address of a member, borrowed; "": there is no such member. */
const char *roster_address(const struct roster *roster, uint64_t node);
/* Writes the addresses with ", " between them, as far as they fit. */
void sentinel_list_text(const struct sentinel_list *list, char *ret_text, size_t text_bytes);
/* The same addresses, in the same order? */
bool sentinel_list_is_same(const struct sentinel_list *a, const struct sentinel_list *b);
/* Adds a member that is not in sync, or changes the address of one. False: there are SHARD_MEMBERS_MAX already. */
bool roster_name(struct roster *roster, uint64_t node, uint64_t incarnation, const char *address);
/* The member has left: it has no address any more. */
void roster_name_nowhere(struct roster *roster, uint64_t node);
/* Removes a member. */
void roster_remove(struct roster *roster, uint64_t node);

/* Makes the next version, which is vacant: it is of no shard. In a register it shuts the former members out, and lets
 * another shard move in. */
static inline void roster_vacate(struct roster *roster)
{
    roster->shard = 0;
    roster->config.version++;
}

/* Takes a later configuration over, whose members keep their addresses. */
void roster_configure(struct roster *roster, const struct shard_config *config);

/* Is `a` from after `b`? Epochs count first: without a register a person can name a new primary while the old one
 * changes the set. */
static inline bool roster_is_later(const struct shard_config *a, const struct shard_config *b)
{
    return a->epoch != b->epoch ? a->epoch > b->epoch : a->version > b->version;
}

/* The version of a configuration that a person asks for. A primary that does not know of it counts up from an earlier
 * one, and does not get there within its epoch. */
uint64_t roster_version(const struct shard_config *before, uint64_t epoch);

/* -ENOMEM. */
int roster_encode(struct buf *out, const struct roster *roster);
/* Sets decode->bad where the bytes are no valid roster. */
void roster_decode(struct decode *decode, struct roster *ret_roster);
/* Likewise for the home alone. */
int roster_home_encode(struct buf *out, const struct roster_home *home);
void roster_home_decode(struct decode *decode, struct roster_home *ret_home);
/* A roster as the value of a register, which borrows from the empty buffer `bytes`. -ENOMEM. */
int roster_to_value(const struct roster *roster, uint64_t request, struct buf *bytes, struct register_value *ret_value);
/* An empty register gives a zeroed roster. -EPROTO: the value is no roster. */
int roster_from_value(const struct register_value *value, struct roster *ret_roster);
/* Reads the epoch, then the index. */
struct shard_place shard_place_decode(struct decode *decode);

#endif

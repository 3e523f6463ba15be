/* What this daemon knows of a server's nodes, and so may answer by itself while the session has leases. The kernel
 * makes several messages of one system call, and all but one ask for what earlier answers have told already.
 *
 *   unlink(2)           GETATTR of the directory, UNLINK
 *   rename(2)           GETATTR of the directories, LOOKUP of the new name, RENAME
 *   open(2), write(2)   GETATTR of the directory, LOOKUP of the new name, CREATE, GETXATTR, WRITE
 *
 * Pure: requests, answers and recalls go in, knowledge comes out. Two things are known:
 *
 *   attributes   of the nodes last heard of, and whether they have any xattr. They come from every leased answer. The
 *                answer to a change of ours also tells what the change did to other nodes (docs/reference/protocol.md, "Leases").
 *   names        of directories that were made here, or listed to the end: a name that is not among them does not
 *                exist. Names are kept as hashes; one too many costs a question, one too few would be an error. Where
 *                programs ask again and again for names that do not exist, the daemon lists the directory of its own
 *                accord, one page for each such question.
 *
 * WHY IT IS TRUE. Changes by others are recalled before their authors have an answer, and a change to a directory's
 * names recalls the directory. Our own changes recall nothing, so all of them must pass here. Answers come in the order
 * in which the requests were executed, except an answer that had to wait at the server. So nothing is learned from an
 * answer if a recall came after its request, or if a later request was answered before it; such an answer only removes
 * what is older than itself. A program that asks while a change is under way may see the old state. The kernel lets
 * nobody else into a directory while it changes an entry there, so no two changes of one name are under way at once.
 */
#ifndef KV_FSD_CACHE_META_CACHE_H
#define KV_FSD_CACHE_META_CACHE_H

#include "kvcore/base/hash_set.h"
#include "kvcore/rpc/request.h"

enum {
    KNOWN_ATTRS = 8192,        /* a power of two */
    KNOWN_DIRS = 64,           /* whose names are known */
    KNOWN_NAMES_MAX = 1 << 20, /* in all of these directories: 8 to 22 MiB */
    KNOWN_DENIED = 256,
    KNOWN_MISSED = 64,
    KNOWN_PAGE = 64,          /* names; the shortest page that the store gives */
    KNOWN_LISTED_MAX = 65536, /* names: a larger directory is not listed of our own accord */
    KNOWN_ROOT_MISSES = 16,   /* lookups of missing names in the mount point before the daemon lists it */
};

/* A directory whose names are known, or are being listed. */
struct known_dir {
    struct hash_set *names;
    uint64_t used;   /* `clock` at the last use; the directory unused for longest makes room */
    uint64_t listed; /* the cookie up to which the names are known */
    bool whole;
};

/* How many names that do not exist were asked for in this directory of late. */
struct known_missed {
    uint64_t dir, count;
};

struct known {
    uint64_t answered; /* questions that the server did not have to answer */
    /* The rest is private. */
    bool trusted;
    uint64_t seed;
    uint64_t asked, latest; /* requests by number: the last sent, and the last answered */
    uint64_t breaks;        /* recalls, and whatever else forbids to learn from older answers */
    uint64_t clock;
    struct kv_attr *attrs; /* by id; a newcomer replaces the node in its place; id 0: none */
    uint64_t dir_ids[KNOWN_DIRS];
    struct known_dir dirs[KNOWN_DIRS];
    size_t name_count;
    uint64_t denied[KNOWN_DENIED]; /* hashes of names that we denied; the kernel does not remember such an answer */
    struct known_missed missed[KNOWN_MISSED];
    uint64_t wanted; /* a directory to list further; 0: none */
    /* A readdir of the mount point has been in flight since another session last changed its names. The kernel may
     * cache a reply that arrives after the recall. */
    bool is_root_listed;
    size_t root_readdirs; /* in flight */
};

/* What must be remembered of a request until its answer comes. */
struct known_ask {
    enum kv_op op;
    bool changes;
    uint64_t number, breaks;
    uint64_t cookie;
    uint64_t dir, gone; /* a name that is to go, by its hash; 0: none */
    uint64_t to_dir, made;
};

/* Nothing is known or learned until there are leases. The seed is for the hashes of names, since others choose the
 * names. */
void known_init(struct known *known, uint64_t seed);
void known_close(struct known *known);

/* Leases begin, or end. Either way everything known is dropped. */
void known_trust(struct known *known, bool trusted);
/* The server recalls something about this node, or an entry in it. */
void known_recall(struct known *known, uint64_t id);
/* The recall says that the directory's listing has changed; the kernel drops its copy. */
void known_recall_listing(struct known *known, uint64_t id);
/* May the daemon or the kernel have a listing of the mount point? If not, a traversal lease is enough (coherence.h). */
static inline bool known_is_root_listed(const struct known *known) { return known->is_root_listed; }

/* known_ask must be called for every request to the server, before it is sent, and known_answer for every answer,
 * errors too. */
struct known_ask known_ask(struct known *known, const struct kv_request *request);
void known_answer(struct known *known, const struct known_ask *ask, const struct kv_reply *reply);

/* Is it worth asking the server for one more page of some directory? Then send *ret_request, like any other request. */
bool known_wants_page(struct known *known, struct kv_request *ret_request);

/* The node's attributes, borrowed until the next call of another function here. NULL: not known, ask the server. */
const struct kv_attr *known_attr(struct known *known, uint64_t id);
/* Is it known that the node has no xattrs, and so no ACLs? */
bool known_plain(struct known *known, uint64_t id);
/* Is it known that the directory has no such name? False: ask the server. Also false if the same name is asked for
 * again soon: the kernel may keep the server's answer, but not ours. */
bool known_absent(struct known *known, uint64_t dir, struct bytes name);

#endif

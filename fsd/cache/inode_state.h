/* Tracks whether the kernel's copy of an inode agrees with the newest reply from the store. Does no I/O.
 *
 * The invariant: a call may use the kernel's copy only if that copy, and every reply that the kernel may still apply,
 * includes every change that was acknowledged before the call began. While inode_state_stale reports a part, replies
 * get a timeout of 0 and calls wait for a repair (attr_barrier.h).
 *
 * The permissions, the size and the contents (pages or a listing) each have a state:
 *
 *   ABSENT ──a reply──> CURRENT ──a reply shows a change──> STALE ──a repair──> CURRENT, or ABSENT for contents
 *                          └──the notifier is to drop the contents──> DROPPING ──drained──> ABSENT
 *                                                                        └──any reply──> STALE
 *
 * CURRENT refers to the newest reply. Without a lease the store may be further, but the kernel's attributes are then
 * invalid, and the next call causes a new reply.
 *
 * The rules follow from fs/fuse in Linux:
 *
 * 1. The kernel often discards the reply to a getattr or lookup, so sending new attributes does not update its copy.
 * 2. It applies the reply to a setattr or link unchecked, and raises the size to the end of a write, whenever the
 *    calling thread resumes. That thread holds the inode's lock until then. If the size changes, the thread
 *    later zeroes the last page from there, even if the file has grown again or a reader is copying from that page.
 * 3. It drops pages when it sees a new mtime, but a writer may restore the mtime, and other threads use the new
 *    attributes before the pages are gone. So contents are stale if the version has changed without a lease,
 *    unless the data version shows that only the attributes have changed.
 * 4. It fills a short READ reply with null bytes, and copies from the page up to its own size of the file.
 * 5. It notes a listing's mtime when any thread starts to read the directory, until the first page is cached. So a
 *    listing that has overlapped a change is dropped before its completion, once no thread can add an older page.
 * 6. A write unlocks its page before it sends the request. If the page is dropped then, a READ can overtake the write
 *    and cache the old data. In a last page, the next larger size would then expose null bytes.
 * 7. On a mount of a server, it also drops all pages for the mtime of its own write. So it is made to discard the
 *    replies for a large open file, until the additional getattrs have cost about as much as reading the file again.
 * 8. It splits a write after a partly written first page that is not cached, and keeps the lock between the parts.
 * 9. An empty READDIR reply completes the cached listing whenever its thread resumes, even if the cache has been reset
 *    and partly refilled since. Only a complete cache is reset. So the reply is safe if its thread has requested the
 *    first page after the previous completer, if any, had resumed. Otherwise a repair waits for this thread.
 *    Nothing shows when a hidden thread has resumed, so after its request only the first such reply is sent.
 */
#ifndef KV_FSD_CACHE_INODE_STATE_H
#define KV_FSD_CACHE_INODE_STATE_H

#include "kvcore/rpc/request.h"

/* Dropping all pages of a larger file is too expensive as a precaution. */
enum { INODE_SMALL_BYTES = 256 << 10 };

/* The parts of the kernel's copy, and other results of a step. */
enum {
    INODE_PERMS = 1 << 0,
    INODE_SIZE = 1 << 1,
    INODE_CONTENTS = 1 << 2,
    INODE_REPLY = 1 << 3,          /* an unchecked reply that the kernel may still apply */
    INODE_DIRTY = 1 << 4,          /* pages that a mapping may have modified; only the barrier uses this part */
    INODE_ZEROING = 1 << 5,        /* likewise, the end of a page that a worker may still zero */
    INODE_NEW_CONTENTS = 1 << 6,   /* the kernel gets pages */
    INODE_NEW_ATTR = 1 << 7,       /* the event's attributes are now the newest */
    INODE_INVALIDATE = 1 << 8,     /* the caller must invalidate the kernel's attributes before it replies */
    INODE_DROP_RANGE = 1 << 9,     /* the caller must have the notifier drop the range of the event */
    INODE_DROP_LISTING = 1 << 10,  /* the caller must drop the directory's pages before it replies */
    INODE_LATER_PAGES = 1 << 11,   /* for the barrier: the pages from attr_wait.drop_start on */
    INODE_FOREIGN_WRITE = 1 << 12, /* another client may have changed the data */
};

enum __attribute__((packed)) inode_part_state { PART_ABSENT, PART_CURRENT, PART_DROPPING, PART_STALE };

/* The last unchecked reply (rule 2). */
enum __attribute__((packed)) inode_reply_state {
    REPLY_APPLIED,
    REPLY_PENDING,    /* it may be unapplied, but agrees with the newest reply */
    REPLY_TRUNCATING, /* likewise, and the kernel's size is too large until it is applied */
    REPLY_OVERTAKEN,  /* it may be unapplied, and would restore older attributes */
};

/* Only inode_state_step changes this. A zeroed struct describes an inode that the kernel does not have yet. */
struct inode_state {
    uint64_t version, bytes; /* from the newest reply */
    union {
        uint64_t reply_bytes; /* the size that a file's last unchecked reply sets, or to which it raises the size */
        uint32_t completer;   /* the thread of the empty reply (rule 9); 0 if hidden or resumed */
    };
    uint32_t perm_hash, mtime_hash;
    uint32_t writer; /* the thread of the last unchecked reply, or 0 if unknown */
    /* The thread that has fetched a directory's attributes, or read a file's pages, since this mount's last change; 0
     * for none, UINT32_MAX for several. */
    uint32_t reader;
    union {
        uint32_t read_pages; /* those pages, as bits modulo 32 (rule 6) */
        uint32_t generation; /* counts a directory's changes */
    };
    uint32_t safe_lister;    /* a thread that has sent a request since the completer resumed, or 0 */
    uint16_t hidden_replies; /* how many more replies the kernel should discard, to keep its pages (rule 7) */
    enum inode_part_state perms, size, contents;
    enum inode_reply_state reply;
    bool reply_sets_size : 1;
    bool reply_keeps_size : 1; /* the kernel had that size already when the reply was sent */
    bool reply_is_old : 1;     /* the reply's times may be older than those of the newest reply */
    bool is_appending : 1;     /* the rest of a split append may follow (rule 8) */
    bool has_direct_write : 1; /* a write is in flight whose data is not in the cached pages */
    bool is_file : 1;
    bool has_read_end : 1;        /* a READ since the last paged write has included the end of the file */
    bool has_partial_listing : 1; /* the kernel may have an incomplete listing, or may still get a page of one */
    bool has_mixed_listing : 1;   /* the directory has changed since such a page was requested */
    bool has_hidden_lister : 1;   /* since this mount's last change of a name */
    bool has_safe_listing : 1;    /* `safe_lister` has then requested a first page */
    bool has_completed : 1;       /* an empty READDIR reply has been sent */
    bool has_late_completer : 1;  /* the last one was not safe (rule 9), and `completer` may not have resumed */
    bool has_valid_version : 1;   /* the store cannot have lost the write of `version`, and reused that number */
    bool lacks_writes : 1;        /* a page may be older than a write by another client */
    bool is_leased : 1; /* the mount would have learned of any change by another client since the newest reply */
};

enum inode_event_kind {
    INODE_FETCHED,             /* the store has returned `attr` */
    INODE_SET,                 /* the kernel gets `attr` in an unchecked reply */
    INODE_KEPT,                /* the kernel gets the attributes that it has, in an unchecked reply */
    INODE_WRITTEN,             /* a write up to `end` has succeeded; `attr` may be NULL */
    INODE_MISWRITTEN,          /* a write has failed, or an append has not ended at `end`, as the kernel assumes */
    INODE_PAGES_READ,          /* the kernel is reading from `start` to `end` into its page cache */
    INODE_PAGES_WRITTEN,       /* a write has put its data there, from `start` to `end` */
    INODE_PAGES_ZEROED,        /* a worker may have zeroed valid data in the last page */
    INODE_DIRECT_WRITE,        /* a write has started that bypasses the page cache */
    INODE_APPEND_SPLIT,        /* an append has filled the rest of a page, and may continue in another request */
    INODE_END_SEEN,            /* a read has shown that the file ends at `end` */
    INODE_LEASE_ENDED,         /* another client has changed the inode, or may do so without notice */
    INODE_ALL_LEASES_ENDED,    /* likewise, and the store may have lost writes */
    INODE_DROP_QUEUED,         /* the notifier will drop the contents */
    INODE_DROP_DONE,           /* the notifier has drained its queue */
    INODE_REPAIRED,            /* `parts` are current; INODE_NEW_CONTENTS means that pages have come since the drop */
    INODE_LISTING_REQUESTED,   /* `thread` requests the page of a listing at `start` */
    INODE_LISTER_HIDDEN,       /* a thread that lists the directory has an id, but /proc does not show it */
    INODE_OLD_LISTERS_RESUMED, /* no thread can add a page from before the directory's last change any more */
    INODE_LISTING_COMPLETED,   /* `thread` gets the empty reply */
    INODE_COMPLETER_RESUMED,
    INODE_NAME_CHANGED, /* `thread` has changed a name in the directory */
    INODE_RECREATED,    /* the kernel may have evicted the inode, and created it from a reply without attributes */
    INODE_INHERITED,    /* an earlier daemon may have sent any reply; only its last writer or lister is known */
};

struct inode_event {
    enum inode_event_kind kind;
    const struct kv_attr *attr;
    bool is_leased;      /* `attr` has a lease */
    bool is_delayed;     /* a recall and a new version have arrived while the write was in flight */
    uint32_t thread;     /* the thread that waits for the reply, or 0 if unknown */
    uint64_t start, end; /* `end` is 0 for a write that leaves the kernel's size alone */
    unsigned parts;
    bool keeps_size;       /* INODE_SET: the kernel has the size of `attr` already */
    bool has_pending_page; /* INODE_LISTING_COMPLETED: another thread may still add a page */
    bool is_open;          /* the file has a handle */
};

/* Applies the event. Returns the parts that a repair in progress no longer covers, and the other results above. */
unsigned inode_state_step(struct inode_state *state, const struct inode_event *event);

/* Returns the parts that need a repair. */
unsigned inode_state_stale(const struct inode_state *state);

/* Returns whether a page that the kernel writes back may be older than a write by another client. Without a lease, that
 * covers only the writes up to the newest reply. */
bool inode_state_may_lack_writes(const struct inode_state *state);
/* Returns the mtime_hash with which a successor restores that knowledge. */
uint32_t inode_state_save_mtime(const struct inode_state *state);

/* Returns whether a listing may end with the empty reply, provided that the previous completer has resumed. */
bool inode_state_may_complete(const struct inode_state *state);

/* Returns whether the kernel cannot reset its cache before `thread` has applied the empty reply (rule 9). */
bool inode_state_is_safe_end(const struct inode_state *state, uint32_t thread);

/* Returns whether the kernel has the size `bytes` once it has applied the last unchecked reply. */
bool inode_state_has_size(const struct inode_state *state, uint64_t bytes);

/* Returns whether a READ reply must wait until the kernel's size equals `bytes`. */
bool inode_state_delays_read(const struct inode_state *state, bool is_short);

/* Returns whether an unchecked reply may still put null bytes into or after the data of a file that ends at `end`. */
bool inode_state_awaits_reply(const struct inode_state *state, uint64_t end);

/* Returns whether an unchecked reply may still replace the size `bytes`. A truncation to 0 zeroes no page,
 * and does not count. */
bool inode_state_may_restore_size(const struct inode_state *state, uint64_t bytes);

/* Returns whether the kernel must discard a reply that cannot wait. Its size may not fit the cached pages, and its
 * thread would zero the rest of the last page at an unknown time. */
bool inode_state_hides_reply(const struct inode_state *state);

/* Returns whether the kernel must discard a lookup's new permissions, although chmod(2) uses them without a getattr. */
bool inode_state_hides_perms(const struct inode_state *state);

#endif

/* Keeps each FUSE request in the journal from its read(2) until its reply, because the kernel delivers it only once.
 *
 *   device ──> journal.message ──┬──> a slot ──> the reply's records, the reply ──> the slot is free
 *                                └──> FORGET records
 *
 * A daemon can die between any two of these steps. slots_recover then completes or undoes the step.
 */
#ifndef KV_FSD_KEEPER_SLOTS_H
#define KV_FSD_KEEPER_SLOTS_H

#include "fsd/keeper/journal.h"

enum { SLOT_BYTES = 512, SLOT_FAULTS_MAX = 3, SLOT_REPLIED = 2 };

/* What a slot knows about a WRITE. */
enum slot_write_state {
    SLOT_WRITE_UNKNOWN, /* a keeper or daemon of 0.4.0 or earlier has filled the slot */
    SLOT_WRITE_CALL,    /* a system call waits for it, and gets any error */
    /* The others are the write-back of a mapping (mapped_repeat.h). */
    SLOT_WRITE_UNSAVED, /* the journal lacks the message */
    SLOT_WRITE_SAVED,
};

struct slot {
    _Atomic uint16_t is_used; /* SLOT_REPLIED if the keeper has replied, but a daemon must still run the request */
    uint16_t faults;          /* how many daemons have crashed while the request was pending */
    uint32_t next_free;
    struct fuse_in_header message;
    union {
        char body[SLOT_BYTES - 8 - sizeof(struct fuse_in_header)]; /* truncated, with a null byte */
        _Atomic uint8_t write_state;                               /* instead, for a WRITE */
    };
};

/* Records a message that has been read. Returns its slot's number, or 0 if it needs no reply or no slot is left. */
uint32_t slots_accept(struct journal *journal, const struct fuse_in_header *message);
/* Call this before the reply. Ignores the number 0. */
void slots_begin_reply(struct journal *journal, uint32_t number);
/* Call this after the reply. Ignores the number 0. */
void slots_free(struct journal *journal, uint32_t number);

struct slot *slots_at(const struct journal *journal, uint32_t number);
/* Returns whether the slot is known to have the write-back of a mapping. */
bool slots_is_mapped_write(const struct slot *slot);
/* Sets write_state from the whole message of the slot's WRITE, and saves that if it is the write-back of a mapping. */
void slots_record_write(struct journal *journal, uint32_t number, const struct fuse_in_header *message);

/* Visits the inode of each write-back that a keeper of 0.4.0 or earlier has failed, and discards its message. */
void slots_take_dropped_writes(struct journal *journal, void (*visit)(void *user, uint64_t ino), void *user);

/* Maps the slots that another process has used. */
void slots_load(struct journal *journal);
/* Advances *number, which starts at 0, to the next slot in use. Returns NULL after the last. */
struct slot *slots_next(const struct journal *journal, uint32_t *number);

/* Call this when the daemon's loop has ended. Afterwards the slots hold exactly the unfinished requests, and the
 * kernel repeats their interrupts. `is_fault` means that a request may have caused the end. May be repeated. */
void slots_recover(struct journal *journal, struct kernel_conn *conn, bool is_fault);
/* Returns whether failing such a request could leave a lock or a handle behind. */
bool slots_must_run(uint32_t opcode);
/* Fails the requests for which a thread of a dead daemon may be waiting, and returns their number. Locks, FLUSH and
 * RELEASE stay. A failed write-back leaves a slot without its data. Call slots_recover first. */
unsigned slots_fail_blocking(struct journal *journal, struct kernel_conn *conn);
/* Fails a request that cannot wait for a daemon, unless it is a RELEASE or slots_complete_unlocks handles it. */
void slots_abort(struct journal *journal, struct kernel_conn *conn, uint32_t number, int error);
/* Returns whether slots_abort has failed this lock request, which the store may have granted. */
bool slots_is_failed_lock(const struct slot *slot);
/* Replies to each FLUSH and unlock, and keeps its slot so that the next daemon releases the locks. */
void slots_complete_unlocks(struct journal *journal, struct kernel_conn *conn, int flush_error);
/* Returns whether the keeper has replied to the request in this slot. */
bool slots_has_reply(const struct journal *journal, uint32_t number);
/* Fails every request with the errno, when the mount ends. */
void slots_fail_all(struct journal *journal, struct kernel_conn *conn, int error);

#endif

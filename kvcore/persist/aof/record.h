/* A record: the changes of one request, for the log, for replicas and for recovery. docs/reference/formats.md has the bytes.
 *
 * A record is atomic: all its effects or none. It is built in a buffer while its request runs, effect by effect:
 *
 *   record_begin ... record_add ... record_add ... record_end
 *
 * and read in place: the result of record_read points into the bytes that it was given.
 */
#ifndef KV_PERSIST_AOF_RECORD_H
#define KV_PERSIST_AOF_RECORD_H

#include "kvcore/base/buf.h"
#include "kvcore/persist/aof/log_end.h"
#include "kvcore/tree/effect.h"

/* The fields before the effects. Session and message id identify the request, so that a repetition after a lost reply
 * is recognized; 0: none. The record's `result` is the answer to the request, which is not interpreted here. It is
 * empty if the request cannot be repeated. */
struct record_head {
    uint64_t epoch;
    uint64_t index; /* one more than the index of the record before */
    int64_t time_ns;
    uint64_t session;
    uint64_t message; /* its id, and above that its round */
    uint16_t slot;
};

struct record {
    struct record_head head;
    uint32_t effect_count;
    struct bytes effects; /* the encoded effects, one after the other */
    struct bytes result;
    size_t length; /* of the whole record */
};

/* A large value that is not copied into its record. Its place in the buffer stays untouched and takes no memory. */
struct record_gap {
    size_t offset;      /* from the start of the record */
    struct bytes value; /* borrowed; empty: there is no gap */
};

enum { RECORD_GAP_SLACK_BYTES = 64 << 10 }; /* reserved after a gap, since growing the buffer would copy the gap */

/* Begins a record at the end of `out`; *ret_start is its offset. -ENOMEM. */
int record_begin(struct buf *out, const struct record_head *head, size_t *ret_start);
/* Adds an effect. Version and time are stored only if they differ from the record's index and time. -ENOMEM: the caller
 * must remove the record (buf.len = start). */
int record_add(struct buf *out, size_t start, const struct effect *effect);
/* Completes the record with its result, length and checksum. -ENOMEM. */
int record_end(struct buf *out, size_t start, struct bytes result);

/* The same for a record with one gap. The effect is a CREATE of a file, a SET or a WRITE. */
int record_add_gap(struct buf *out, size_t start, const struct effect *effect, struct record_gap *ret_gap);
int record_end_gap(struct buf *out, size_t start, struct bytes result, const struct record_gap *gap);

/* Reads the record at the front of `bytes`. 0; -ENODATA: the record is incomplete; -EBADMSG: the record or its checksum
 * is invalid. Never reads beyond the bytes, whatever they are. */
int record_read(struct bytes bytes, struct record *ret_record);
/* The same for bytes that record_read has already accepted: does not compute the checksum again. */
int record_read_checked(struct bytes bytes, struct record *ret_record);

/* Reads only the head of the record at the front of `bytes`: its place in the log, and its length, which may be more
 * than there is. The checksum is not looked at. -ENODATA: the head is incomplete; -EBADMSG: this cannot be a record. */
int record_peek(struct bytes bytes, struct log_end *ret_place, size_t *ret_length);

/* Reads the next effect; *at starts at 0. 1 and *ret_effect, which borrows from the record; 0: no more; -EBADMSG. */
int record_next(const struct record *record, size_t *at, struct effect *ret_effect);

#endif

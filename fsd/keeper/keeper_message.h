/* The protocol between a keeper, its daemons and `kvfs --restart`, on a Unix socket of type SOCK_SEQPACKET.
 *
 *   first daemon   HELLO ->  <- OFFER (empty)                        MOUNTED ->  READY ->  ...  END ->
 *   successor      HELLO ->  <- OFFER  ACCEPT ->                     <- START    READY ->  ...
 *   its predecessor                               <- HAND_OVER, exits
 *   kvfs --restart RESTART ->  <- ACCEPT                                         <- READY
 *
 * A keeper outlives upgrades, so the numbers and the layout are fixed. Unknown types, flags and fields are ignored.
 */
#ifndef KV_FSD_KEEPER_KEEPER_MESSAGE_H
#define KV_FSD_KEEPER_KEEPER_MESSAGE_H

#include <stddef.h>
#include <stdint.h>

enum keeper_message_type {
    KEEPER_HELLO = 1, /* with the memfd and, optionally, the stat file of liveness.h */
    KEEPER_OFFER,     /* a copy of MOUNTED, or empty if the daemon must mount */
    KEEPER_MOUNTED,   /* with the device, the journal, timeo, and the fields of fsd/inherited.h */
    KEEPER_ACCEPT,    /* the successor can take over; with the timeout for the handover */
    KEEPER_HAND_OVER,
    KEEPER_CANCEL,  /* withdraws HAND_OVER */
    KEEPER_EXITING, /* no thread of the daemon waits for a request, so its exit needs no help */
    KEEPER_START,   /* the predecessor no longer serves */
    KEEPER_READY,   /* from a daemon: with its executable */
    KEEPER_UNMOUNT,
    KEEPER_END, /* the mount ends, and the keeper must close the device */
    KEEPER_RESTART,
    KEEPER_ERROR, /* in place of any reply; with a message for the operator */
};

enum {
    KEEPER_NEEDS_EXIT = 1,   /* ACCEPT: the predecessor must release a data directory or a port first */
    KEEPER_AUTO_UNMOUNT = 2, /* MOUNTED */
    KEEPER_PASSED = 4,       /* MOUNTED: another program has mounted the device */
    KEEPER_IS_SERVED = 8,    /* OFFER: a daemon still serves, so checks delay no program */
};

enum { KEEPER_FDS_MAX = 2, KEEPER_TEXT_BYTES = 48 << 10 };

struct keeper_message {
    struct {
        uint32_t type, flags, timeout_ms;
    } header;
    char text[KEEPER_TEXT_BYTES]; /* a string, or fields: null-terminated strings of the form name=value */
    size_t text_len;
    int fds[KEEPER_FDS_MAX];
    unsigned fd_count;
};

/* Never blocks. Borrows the descriptors. Returns 0 or -errno. */
int keeper_message_send(int socket, const struct keeper_message *message);
/* Sends a message without descriptors. `text` may be NULL. A failure shows as the end of the connection. */
void keeper_message_send_text(int socket, enum keeper_message_type type, const char *text);

/* Blocks if the socket does. The caller owns the descriptors. Returns -ECONNRESET at the end of the connection. */
int keeper_message_receive(int socket, struct keeper_message *ret_message);
void keeper_message_close_fds(struct keeper_message *message);

void keeper_message_add_field(struct keeper_message *message, const char *name, const char *value);
/* Returns "" for a missing field. */
const char *keeper_message_field(const struct keeper_message *message, const char *name);

#endif

/* The values of the option `pages`, with which a mount becomes the owner of a file's writable pages, or stops being it
 * (docs/dev/protocol.md, "Page owners"). The numbers are part of the protocol. */
#ifndef KV_RPC_PAGES_ACTION_H
#define KV_RPC_PAGES_ACTION_H

#include <stdint.h>

/* After this time without a claim, a node no longer counts the readers of a file. */
enum { PAGES_MEMORY_MS = 60000 };

enum pages_action : uint32_t {
    PAGES_CLAIM = 1, /* the mount needs pages; fails with -EBUSY until it may have them */
    PAGES_RECLAIM,   /* it has had pages before the node restarted */
    PAGES_WRITE,     /* it writes pages back */
    PAGES_SHARE,     /* the owner has read much, and modified nothing; fails with -EBUSY if it must hand over */
    PAGES_HAND_OVER, /* the owner has written back and dropped its pages */
    PAGES_RELEASE,   /* the owner has no use for the file */
};

#endif

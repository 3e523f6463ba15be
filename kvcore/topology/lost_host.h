/* The advice for hosts that are permanently lost, in a store with the setting `members`. */
#ifndef KV_TOPOLOGY_LOST_HOST_H
#define KV_TOPOLOGY_LOST_HOST_H

#include "kvcore/base/errmsg.h"

#define LOST_HOST_RESTORE "see \"Restore onto new hosts\" in the manual's recovery.md"

/* Returns the advice for the host of the daemon at `address`, which is HOST:PORT. */
struct errmsg lost_host_replace(const char *address);

#endif

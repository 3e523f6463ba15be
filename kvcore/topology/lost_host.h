/* The advice for hosts that are permanently lost, in a store with the setting `members`. */
#ifndef KV_TOPOLOGY_LOST_HOST_H
#define KV_TOPOLOGY_LOST_HOST_H

#define LOST_HOST_REPLACE                                                                                              \
    "add a new host, and then run `kv setup remove HOST` (in a store without kv setup, `kv member remove HOST`)"
#define LOST_HOST_RESTORE "see \"Restore onto new hosts\" in the manual's recovery.md"

#endif

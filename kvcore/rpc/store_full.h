/* The protocol has one error code, -ENOSPC, for a full disk and for maxmemory. Only the message tells them apart, and a
 * proxy reads the messages of nodes of other versions, so this text must not change. */
#ifndef KV_RPC_STORE_FULL_H
#define KV_RPC_STORE_FULL_H

#define STORE_FULL_TEXT "the store is full: it uses"

#endif

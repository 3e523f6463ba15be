/* Decides what the proxy does with a request. Pure. */
#ifndef KV_PROXY_CLASSIFY_H
#define KV_PROXY_CLASSIFY_H

#include "kvcore/rpc/request.h"

enum triage {
    TRIAGE_PASS,  /* any session can carry it out */
    TRIAGE_WATCH, /* it may wait for long, and a session has room for few that do */
    TRIAGE_HOLD,  /* it leaves something with its session: a lock, or a file without a name */
    TRIAGE_HERE,  /* the proxy answers it, but for `info` about a section that only the store has */
    TRIAGE_NODE,  /* it is meant for one node, and a proxy stands for many: refused */
    TRIAGE_SENTINEL,
};

enum triage triage_of(const struct kv_request *request);

/* Does the answer wait for what other clients do? */
bool triage_waits(const struct kv_request *request);

/* About how much memory the request takes while it is under way. */
uint64_t triage_bytes(const struct kv_request *request);

#endif

/* A struct resume_log that appends to a buffer. */
#ifndef KV_TESTS_UNIT_CLIENT_MEMORY_LOG_H
#define KV_TESTS_UNIT_CLIENT_MEMORY_LOG_H

#include "kvcore/base/buf.h"
#include "kvcore/base/check.h"
#include "kvcore/client/route/resume_log.h"

static inline void memory_log_append(void *user, struct bytes header, struct bytes data)
{
    CHECK(buf_append(user, header.data, header.len) == 0);
    CHECK(buf_append(user, data.data, data.len) == 0);
}

static inline struct resume_log memory_log(struct buf *records, uint32_t restarts)
{
    return (struct resume_log){.append = memory_log_append, .user = records, .restarts = restarts};
}

#endif

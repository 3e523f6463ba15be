/* Responds to the store's queries for the inodes in use (kvcore/store/exec/open_inodes.h), at a bounded cost.
 *
 *   idle ── query ──> scanning (worker thread) ── send the report ──> pausing ──> idle
 *
 * A query during a scan or a pause is served when the pause ends.
 * The pause is proportional to the scan's CPU time, so scans take at most about 3 % of one core on any host.
 */
#ifndef KV_FSD_HOST_OPEN_REPORTER_H
#define KV_FSD_HOST_OPEN_REPORTER_H

#include "fsd/host/open_scan.h"

#include <uv.h>

/* Sends a report. The request's nodes stay valid until the next report, or until open_reporter_stop. */
typedef void open_reporter_send(void *user, const struct kv_request *report);

/* Zeroed: not started. */
struct open_reporter {
    enum { REPORTER_STOPPED, REPORTER_IDLE, REPORTER_SCANNING, REPORTER_PAUSING } state;
    bool queried; /* a query has arrived since the last scan began */
    bool warned;  /* a truncated report has been logged */
    const char *device;
    struct bytes subdir;
    open_reporter_send *send;
    void *user;
    uv_timer_t timer;
    uv_work_t work;
    atomic_bool cancelled;
    struct open_scan sent;
    /* These belong to the worker thread during a scan. */
    struct open_scan next;
    uint64_t scan_cpu_ms;
};

/* Sends a first report without a scan, which tells the store that this mount can be queried. `device` and `subdir` are
 * as for open_scan_run, and are borrowed until the loop ends. */
void open_reporter_start(struct open_reporter *reporter, uv_loop_t *loop, const char *device, struct bytes subdir,
                         open_reporter_send *send, void *user);
/* A new report follows, never from within this call. Ignored unless the reporter is started. */
void open_reporter_query(struct open_reporter *reporter);
/* No report is sent afterwards. The struct must stay valid until the loop ends. Accepts a zeroed struct. */
void open_reporter_stop(struct open_reporter *reporter);

#endif

/* Responds to the store's queries for open inodes (kvcore/store/exec/open_inodes.h), at a bounded cost.
 *
 *   idle ── query ──> scanning (worker thread) ── send the report ──> pausing ──> idle
 *
 * A query that arrives during a scan or a pause is served when the pause ends. The pause is proportional to the scan's
 * CPU time, so scans take at most about 3 % of one core on any host.
 */
#ifndef KV_FSD_HOST_OPEN_REPORTER_H
#define KV_FSD_HOST_OPEN_REPORTER_H

#include "fsd/host/open_scan.h"

#include <uv.h>

/* Appends the uint64_t id of each file that has a FUSE handle for writing. Omits ids if memory runs out. */
typedef void open_reporter_list(void *user, struct buf *ids);
/* Sends a report. The request's `inodes` array stays valid until the next report or open_reporter_stop. */
typedef void open_reporter_send(void *user, const struct kv_request *report);

/* A zeroed struct is a stopped reporter. */
struct open_reporter {
    enum { REPORTER_STOPPED, REPORTER_IDLE, REPORTER_SCANNING, REPORTER_PAUSING } state;
    bool queried; /* a query has arrived since the last scan began */
    bool warned;  /* a truncated report has been logged */
    const char *device;
    struct bytes subdir, watched;
    open_reporter_list *list;
    open_reporter_send *send;
    void *user;
    uv_timer_t timer;
    uv_work_t work;
    atomic_bool cancelled;
    struct open_scan sent;
    /* The worker thread owns these fields during a scan. */
    struct buf writers;
    struct open_scan next;
    uint64_t scan_cpu_ms;
};

/* Sends a first report without a scan, which tells the store that this mount can be queried. `device`, `subdir` and
 * `watched` are as for open_scan_run, and are borrowed until the loop ends. */
void open_reporter_start(struct open_reporter *reporter, uv_loop_t *loop, const char *device, struct bytes subdir,
                         struct bytes watched, open_reporter_list *list, open_reporter_send *send, void *user);
/* Schedules a report, which is never sent from within this call. Does nothing if the reporter is stopped. */
void open_reporter_query(struct open_reporter *reporter);
/* Stops reporting. The struct must stay valid until the loop ends. Accepts a zeroed struct. */
void open_reporter_stop(struct open_reporter *reporter);

#endif

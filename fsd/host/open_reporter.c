#include "fsd/host/open_reporter.h"

#include "fsd/host/proc.h"
#include "kvcore/base/check.h"
#include "kvcore/base/id.h"
#include "kvcore/base/log.h"

enum { PAUSE_MS_MIN = 100, PAUSE_PER_SCAN = 32 };

static void send_report(struct open_reporter *reporter, const struct kv_ref *refs, size_t count)
{
    reporter->send(reporter->user, &(struct kv_request){.op = KV_OP_INUSE, .inodes = refs, .inode_count = count});
}

void open_reporter_start(struct open_reporter *reporter, uv_loop_t *loop, const char *device, struct bytes subdir,
                         struct bytes watched, open_reporter_list *list, open_reporter_send *send, void *user)
{
    static const struct kv_ref root = {.kind = KV_REF_ID, .id = ROOT_ID};
    *reporter = (struct open_reporter){.state = REPORTER_IDLE,
                                       .device = device,
                                       .subdir = subdir,
                                       .watched = watched,
                                       .list = list,
                                       .send = send,
                                       .user = user};
    uv_timer_init(loop, &reporter->timer);
    reporter->timer.data = reporter->work.data = reporter;
    send_report(reporter, &root, subdir.len ? 1 : 0);
}

static void on_work(uv_work_t *work)
{
    struct open_reporter *reporter = work->data;
    uint64_t start_us = proc_thread_cpu_us();
    open_scan_run(reporter->device, reporter->subdir, reporter->watched, &reporter->writers, &reporter->cancelled,
                  &reporter->next);
    reporter->scan_cpu_ms = (proc_thread_cpu_us() - start_us + 999) / 1000;
}

static void on_pause_end(uv_timer_t *timer)
{
    struct open_reporter *reporter = timer->data;
    reporter->state = REPORTER_IDLE;
    if (reporter->queried)
        open_reporter_query(reporter);
}

static void on_scanned(uv_work_t *work, int status)
{
    struct open_reporter *reporter = work->data;
    struct open_scan *scan = &reporter->next;
    (void)status;
    buf_close(&reporter->writers);
    if (reporter->state == REPORTER_STOPPED) {
        open_scan_close(scan);
        return;
    }
    if (scan->truncated && !reporter->warned)
        log_warning("more files and directories are in use on this mount than it can report (%u); a full store may "
                    "evict the others",
                    OPEN_INODES_MAX);
    reporter->warned |= scan->truncated;
    send_report(reporter, (const struct kv_ref *)(const void *)scan->refs.data, scan->refs.len / sizeof(struct kv_ref));
    open_scan_close(&reporter->sent);
    reporter->sent = *scan;
    uint64_t pause_ms = reporter->scan_cpu_ms * PAUSE_PER_SCAN;
    reporter->state = REPORTER_PAUSING;
    uv_timer_start(&reporter->timer, on_pause_end, pause_ms > PAUSE_MS_MIN ? pause_ms : PAUSE_MS_MIN, 0);
}

void open_reporter_query(struct open_reporter *reporter)
{
    reporter->queried = reporter->state != REPORTER_IDLE;
    if (reporter->queried)
        return;
    reporter->state = REPORTER_SCANNING;
    reporter->list(reporter->user, &reporter->writers);
    CHECK(uv_queue_work(reporter->timer.loop, &reporter->work, on_work, on_scanned) == 0);
}

void open_reporter_stop(struct open_reporter *reporter)
{
    if (reporter->state == REPORTER_STOPPED)
        return;
    reporter->state = REPORTER_STOPPED;
    atomic_store(&reporter->cancelled, true);
    uv_close((uv_handle_t *)&reporter->timer, NULL);
    open_scan_close(&reporter->sent);
}

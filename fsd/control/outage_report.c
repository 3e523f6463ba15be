#include "fsd/control/outage_report.h"

#include "kvcore/base/log.h"
#include "kvcore/client/client.h"
#include "kvcore/os/clock.h"

#include <string.h>
#include <sys/param.h>
#include <xxhash.h>

enum { LINE_INTERVAL_MS = 5000, BURST_LINES = 12 };

static const char *const remedies[] = {
    [OUTAGE_LOADING] = "the mount continues when the data is loaded",
    [OUTAGE_BUSY] = "the server's log says which limit it has reached",
    [OUTAGE_UNRESPONSIVE] = "check whether the server is stopped or overloaded, and check the network",
    [OUTAGE_UNREACHABLE] = "check that the server runs, and check the network",
    [OUTAGE_NO_PRIMARY] = "if this lasts, start the members and sentinels that are down; their logs name them",
    [OUTAGE_OTHER_PRIMARY] =
        "if this lasts, start the members that are down; mount again only if all members have lost their data",
    [OUTAGE_OTHER_STORE] = "if this lasts, bring the old store back, or unmount and mount again to use the new one",
    [OUTAGE_REJECTED] = "check what runs at this address, or mount again with another one",
    [OUTAGE_TLS] = "correct the certificates, and mount again if this host's have changed",
    [OUTAGE_LOGIN] = "write a new password to the password-file, or mount again",
};

static const char *describe_effect(const struct outage_report *report, enum outage_kind kind)
{
    if (kind == OUTAGE_LOGIN)
        return "fail until the server accepts the login again";
    if (kind >= OUTAGE_REJECTED)
        return "fail until a connection succeeds";
    return report->is_soft ? "time out, and then fail at once until it is back" : "wait for it";
}

static void log_if_changed(struct outage_report *report, enum outage_kind kind, const char *text)
{
    uint64_t hash = kind ? XXH3_64bits(text, strlen(text)) | 1 : 0;
    int64_t now_ms = clock_now_ms();
    if (hash == report->logged_hash || (kind && report->next_line_ms - now_ms >= BURST_LINES * LINE_INTERVAL_MS))
        return;
    report->logged_hash = hash;
    if (!kind) {
        log_info("the store %s again", report->is_store_ready ? "is ready" : "replies");
        return;
    }
    report->next_line_ms = MAX(report->next_line_ms, now_ms) + LINE_INTERVAL_MS;
    if (kind >= OUTAGE_OTHER_STORE)
        log_error("%s", text);
    else
        log_warning("%s", text);
}

bool outage_report_update(struct outage_report *report, const struct client *client, struct errmsg *ret_message)
{
    errmsg_set(ret_message, 0, "%s", "");
    if (report->is_store_ready) {
        bool is_ready = report->is_store_ready(report->store, ret_message);
        log_if_changed(report, is_ready ? OUTAGE_NONE : OUTAGE_BUSY, ret_message->text);
    }
    if (!client)
        return false;
    const struct client_outage outage = client_check_outage(client, ret_message);
    if (outage.kind)
        errmsg_append(ret_message, "; requests %s; %s", describe_effect(report, outage.kind), remedies[outage.kind]);
    for (char *newline = ret_message->text; (newline = strchr(newline, '\n'));)
        *newline = ' '; /* a server's text must not add a line to .kvfs/stats */
    log_if_changed(report, outage.kind, ret_message->text);
    return outage.is_total;
}

void outage_report_on_connect(struct outage_report *report, const struct client *client, const char *text)
{
    struct errmsg reason;
    log_info("%s", text);
    if (!client || !client_check_outage(client, &reason).kind)
        report->logged_hash = 0;
}

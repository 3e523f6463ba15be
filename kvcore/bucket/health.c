#include "kvcore/bucket/health.h"

#include "kvcore/base/log.h"
#include "kvcore/os/disk.h"

#include <stdio.h>

enum { LOG_INTERVAL_MS = 60000 };

static const char *advice_for(int error, bool is_directory)
{
    if (error == -ENODEV && is_directory)
        return "is missing; mount its disk or, if that is lost, create the directory with an empty file `owner`";
    if (error == -ENODEV)
        return "is missing; check the setting bucket or, if the objects are lost, create an empty object `owner` there";
    if (error == -EBUSY)
        return "belongs to a copy of this store; choose another bucket or, if that copy will never run again, "
               "empty `owner` there";
    if (error == -ESTALE)
        return "is not the one that the primary uses; give all members the same bucket, and check the primary's";
    if (error == -ETIMEDOUT)
        return is_directory ? "does not respond; check its disk" : "does not respond; check the server and the network";
    if (disk_is_full_error(error))
        return "or the log has no disk space; free some, or lower max-size";
    return NULL;
}

void health_describe(const char *location, const struct bucket_error *error, char ret_text[ERROR_TEXT_BYTES])
{
    const char *action = error->action ? error->action : "use";
    const char *advice = advice_for(error->code, !strstr(location, "://"));
    struct errmsg errmsg;
    if (error->code == -EDESTADDRREQ)
        errmsg_set(&errmsg, 0,
                   "the store has files in a bucket, but this member lacks the settings bucket and max-size; "
                   "give it those of the other members");
    else if (error->detail[0])
        errmsg_set(&errmsg, 0, "cannot %s the bucket '%.200s': %s", action, location, error->detail);
    else if (advice)
        errmsg_set(&errmsg, 0, "the bucket '%.200s' %s", location, advice);
    else
        errmsg_set(&errmsg, 0, "cannot %s the bucket '%.200s': %s; check its disk and its permissions", action,
                   location, error_text(error->code));
    errmsg_copy(&errmsg, ret_text, ERROR_TEXT_BYTES);
}

void health_log_update(struct health_log *log, const char *location, const struct bucket_error *error, int64_t now_ms)
{
    if (error->code == log->logged_error)
        return;
    if (error->code == 0) {
        log_info("the bucket works again");
        log->logged_error = 0;
        return;
    }

    /* A bucket may fail only some of its requests. */
    if (log->logged_ms && now_ms - log->logged_ms < LOG_INTERVAL_MS)
        return;
    char text[ERROR_TEXT_BYTES];
    health_describe(location, error, text);
    log_warning("%s", text);
    *log = (struct health_log){error->code, now_ms};
}

void health_add_info(const char *location, const char *state, const struct bucket_error *error,
                     struct kv_fields *fields)
{
    char text[ERROR_TEXT_BYTES] = "";
    if (error->code) {
        health_describe(location, error, text);
        state = disk_is_full_error(error->code) ? "full" : "failing";
    }

    fields_text(fields, "bucket.location", "%s", location);
    fields_state(fields, "bucket.state", state, "ok checking emptying full failing", "The state of the bucket.");
    fields_text(fields, "bucket.error", "%s", text);
}

void health_add_objects(const struct cold_table *table, struct kv_fields *fields)
{
    fields_gauge(fields, "bucket.objects", table->objects.count, "Objects that files refer to.");
    fields_gauge(fields, "bucket.object_bytes", table->bytes, "The space of those objects.");
}

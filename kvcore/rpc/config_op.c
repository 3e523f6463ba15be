#include "kvcore/rpc/config_op.h"

#include <errno.h>
#include <fnmatch.h>

enum { PATTERN_BYTES = 64 };

static int add_settings(const struct live_config *live, struct bytes given, struct kv_fields *fields,
                        struct errmsg *errmsg)
{
    struct setting_ref refs[SETTINGS_MAX];
    char pattern[PATTERN_BYTES] = "*", value[SETTING_VALUE_BYTES];
    if (given.len >= sizeof pattern)
        return errmsg_set(errmsg, -EINVAL, "the pattern is longer than %d bytes", PATTERN_BYTES - 1);
    if (given.len)
        snprintf(pattern, sizeof pattern, "%.*s", (int)given.len, given.data);
    size_t count = settings_list(live->table, live->config, refs);
    for (const struct setting_ref *ref = refs; ref < refs + count; ref++) {
        if (fnmatch(pattern, ref->setting->name, 0) != 0)
            continue;
        setting_format_value(ref, value);
        fields_row(fields);
        fields_text(fields, "name", "%s", ref->setting->name);
        fields_bytes(fields, "value", bytes_of(value));
        fields_number(fields, "live", (ref->setting->flags & SETTING_LIVE) != 0);
        if (live->extension)
            fields_text(fields, "source", "%s", live->extension->source_of(live->extension, (size_t)(ref - refs)));
    }
    return 0;
}

static void add_change(void *user, const char *name, const char *before, const char *after, bool is_applied)
{
    struct kv_fields *fields = user;
    fields_row(fields);
    fields_text(fields, "name", "%s", name);
    fields_bytes(fields, "value", bytes_of(after));
    fields_bytes(fields, "before", bytes_of(before));
    fields_number(fields, "live", is_applied);
}

int config_op_execute(struct live_config *live, const struct kv_request *request, struct kv_fields *fields,
                      struct kv_reply *reply)
{
    const struct config_listener listener = {add_change, fields};
    bool is_dry_run = bytes_equal(request->name, bytes_of("check"));
    bool is_saved = request->name.len > strlen("saved-") && memcmp(request->name.data, "saved-", strlen("saved-")) == 0;
    struct errmsg errmsg;
    int rc;
    if (bytes_equal(request->name, bytes_of("get")))
        rc = add_settings(live, request->value, fields, &errmsg);
    else if (is_dry_run || bytes_equal(request->name, bytes_of("set")))
        rc = live_config_set(live, request->value, is_dry_run, &listener, &errmsg);
    else if (bytes_equal(request->name, bytes_of("reload")))
        rc = live_config_reload(live, &listener, &errmsg);
    else if (is_saved && live->extension)
        rc = live->extension->execute(live->extension, request->name, request->value, fields, &errmsg);
    else if (is_saved)
        rc = errmsg_set(&errmsg, -ENOTSUP, "only kvcored saves settings and users: name a running node with -s");
    else
        rc = errmsg_set(&errmsg, -EINVAL, "the action is get, set, check or reload");
    if (rc == 0 && fields_finish_rows(fields, reply) < 0)
        rc = errmsg_set(&errmsg, -ENOMEM, "out of memory");
    /* The error of a file, such as EACCES, must not be mistaken for an error of the request. */
    bool keeps_code = rc == -ENOMEM || rc == -ENOTSUP || (is_saved && rc == -EBUSY);
    return rc < 0 ? kv_reply_fail(reply, keeps_code ? rc : -EINVAL, "config: %s", errmsg.text) : 0;
}

#include "fsd/inherited.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct field {
    const char *name;
    size_t offset, bytes;
};

static const struct field texts[] = {
    {"store", OPTION_FIELD(store.text)},
    {"store-path", OPTION_FIELD(store.path)},
    {"mountpoint", OPTION_FIELD(mountpoint)},
    {"user", OPTION_FIELD(store.login.user)},
    {"password-file", OPTION_FIELD(password_path)},
    {"tls-cert-file", OPTION_FIELD(tls.cert)},
    {"tls-key-file", OPTION_FIELD(tls.key)},
    {"tls-ca-cert-file", OPTION_FIELD(tls.ca)},
    {0},
};

/* The flags of FUSE_INIT, the open handles or the kernel's dentries depend on these options. */
static const struct field fixed_flags[] = {
    {"nolock", OPTION_FIELD(nolock)},       {"writeback", OPTION_FIELD(writeback)},
    {"direct_io", OPTION_FIELD(direct_io)}, {"replica", OPTION_FIELD(from_replica)},
    {"submounts", OPTION_FIELD(submounts)}, {0},
};

static const char *flag_text(const struct options *options, const struct field *field)
{
    return *(const bool *)((const char *)options + field->offset) ? "yes" : "";
}

enum { CONTEXTS_BYTES = 2048 };

static void format_contexts(const struct options *options, char ret_text[CONTEXTS_BYTES])
{
    const struct buf *contexts = &options->selinux_options;
    snprintf(ret_text, CONTEXTS_BYTES, "%.*s", (int)contexts->len, contexts->len ? contexts->data : "");
}

static void save_kernel_options(const struct options *options, struct keeper_message *message)
{
    char text[CONTEXTS_BYTES];
    snprintf(text, sizeof text, "%lu", options_kernel_flags(options));
    keeper_message_add_field(message, "mount-flags", text);
    keeper_message_add_field(message, "rejects-writes",
                             options_kernel_flags(options) != options->mount_flags ? "yes" : "");
    format_contexts(options, text);
    keeper_message_add_field(message, "contexts", text);
    keeper_message_add_field(message, "allow_other", options->allow_other ? "yes" : "");
}

/* A successor does not call mount(2), so it cannot apply these options. Returns NULL if all are unchanged. */
static const char *find_changed_kernel_option(const struct keeper_message *message, const struct options *options)
{
    char contexts[CONTEXTS_BYTES];
    unsigned long flags = options_kernel_flags(options);
    unsigned long changed = flags ^ strtoul(keeper_message_field(message, "mount-flags"), NULL, 10);
    if ((flags != options->mount_flags) == !keeper_message_field(message, "rejects-writes")[0])
        return "ro or notify";
    for (const struct mount_option *row = option_table; row->syntax; row++)
        if (row->type == OPTION_SET_FLAG && row->value & changed)
            return row->syntax;
    if (!options->passed_fd && options->allow_other == !keeper_message_field(message, "allow_other")[0])
        return "allow_other";
    format_contexts(options, contexts);
    return strcmp(contexts, keeper_message_field(message, "contexts")) != 0 ? "context" : NULL;
}

void inherited_save(const struct options *options, const char *device, const char *pid_namespace,
                    struct keeper_message *message)
{
    const int *backup_fds = options->tls.backup_fds;
    char time[24], backups[40], ports[HTTP_LISTEN_MAX * sizeof " 65535"] = "";
    message->text_len = 0;
    message->header.timeout_ms = options->timeo_ms;
    message->header.flags =
        (options->auto_unmount ? KEEPER_AUTO_UNMOUNT : 0) | (options->passed_fd ? KEEPER_PASSED : 0);
    for (const struct field *field = texts; field->name; field++)
        keeper_message_add_field(message, field->name, (const char *)options + field->offset);
    for (const struct field *field = fixed_flags; field->name; field++)
        keeper_message_add_field(message, field->name, flag_text(options, field));
    for (unsigned i = 0; i < options->http.listen_count; i++)
        sprintf(ports + strlen(ports), " %u", (uint16_t)options->http.listen[i].port);
    snprintf(time, sizeof time, "%lld", (long long)options->at.time_ns);
    save_kernel_options(options, message);
    keeper_message_add_field(message, "soft", options->soft && options->store.kind != ADDRESS_DIRECTORY ? "yes" : "");
    keeper_message_add_field(message, "http-ports", ports);
    keeper_message_add_field(message, "at", time);
    snprintf(backups, sizeof backups, "%d %d %d", backup_fds[0], backup_fds[1], backup_fds[2]);
    keeper_message_add_field(message, "tls-backups", backups);
    keeper_message_add_field(message, "device", device);
    keeper_message_add_field(message, "pid-namespace", pid_namespace);
    if (!options->keeper[0]) /* otherwise each daemon has its own */
        keeper_message_add_field(message, "password", options->store.login.password);
}

void inherited_restore(const struct keeper_message *message, struct options *options)
{
    struct login *login = &options->store.login;
    const char *ports = keeper_message_field(message, "http-ports");
    int *backup_fds = options->tls.backup_fds;
    char *end;
    for (const struct field *field = texts; field->name; field++)
        snprintf((char *)options + field->offset, field->bytes, "%s", keeper_message_field(message, field->name));
    snprintf(login->password, sizeof login->password, "%s", keeper_message_field(message, "password"));
    for (unsigned i = 0; i < options->http.listen_count; i++, ports = end)
        options->http.listen[i].port = (int)strtol(ports, &end, 10);
    options->at.time_ns = strtoll(keeper_message_field(message, "at"), NULL, 10);
    sscanf(keeper_message_field(message, "tls-backups"), "%d %d %d", &backup_fds[0], &backup_fds[1], &backup_fds[2]);
    for (int i = 0; i < TLS_FILES && backup_fds[i]; i++)
        fcntl(backup_fds[i], F_SETFD, FD_CLOEXEC);
}

int inherited_check(const struct keeper_message *message, const struct options *options, const char *pid_namespace,
                    struct errmsg *errmsg)
{
    const char *store = keeper_message_field(message, "store"), *changed = NULL;
    if (strcmp(store, options->store.text) != 0)
        return errmsg_set(errmsg, -EINVAL,
                          "the keeper holds a mount of another store, %s; give each mount its own keeper", store);
    for (const struct field *field = fixed_flags; field->name; field++)
        if (strcmp(keeper_message_field(message, field->name), flag_text(options, field)) != 0)
            changed = field->name;
    if (strcmp(keeper_message_field(message, "user"), options->store.login.user) != 0)
        changed = "user";
    if (!changed && options->keeper[0])
        changed = find_changed_kernel_option(message, options);
    if (changed)
        return errmsg_set(errmsg, -EINVAL, "option %s differs from the running mount; unmount to change it", changed);
    /* The kernel reports callers by their ids in the first namespace, and attr_barrier.h must recognize its threads. */
    if (strcmp(keeper_message_field(message, "pid-namespace"), pid_namespace) != 0)
        return errmsg_set(errmsg, -EINVAL,
                          "the mount belongs to another PID namespace; start all of its daemons in one, for example "
                          "with shareProcessNamespace in Kubernetes");
    return 0;
}

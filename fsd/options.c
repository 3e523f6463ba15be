#include "fsd/options.h"

#include "kvcore/base/error.h"
#include "kvcore/client/connect_options.h"
#include "kvcore/os/clock.h"
#include "kvcore/resp/keymap.h"
#include "kvcore/text/size.h"

#include <fnmatch.h>
#include <limits.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <unistd.h>

/* The timeout for `soft`. The default exceeds the lease duration, because a write may wait that long for an
 * unresponsive mount. */
enum { TIMEO_DEFAULT_S = 15, TIMEO_MAX_S = 86400 };
enum { CACHE_DEFAULT_BYTES = 64 << 20 };

struct parse {
    struct options *options;
    const struct setting_table *store_table;
    bool from_mount; /* called as mount.kvfs, where -f means fake */
    bool sloppy;
    bool soft;
    uint32_t timeo_s;
    char password_file[PATH_MAX];   /* empty if not given */
    char user[USER_NAME_BYTES];     /* empty if not given */
    struct connect_options connect; /* points to the two fields above */
    const char *redis_option;       /* the name of a given option that applies only to Redis, or NULL */
    const char *own_mount_option;   /* likewise, for an option that works only if kvfs itself mounts */
    bool has_cache_size;
    bool has_rw;
    const char *operands[2];
    int operand_count;
    struct errmsg *errmsg;
};

enum action {
    IGNORE,
    SET_MOUNT,
    CLEAR_MOUNT,
    SET_FLAG,
    SET_SOFT,
    SET_ALLOW_OTHER,
    SET_SLOPPY,
    SET_F,
    SET_TIMEO,
    SET_CACHE_SIZE,
    SET_UID,
    SET_GID,
    SET_UMASK,
    SET_PASSWORD_FILE,
    SET_USER,
    SET_TLS,
    SET_SKIP_NAME_CHECK,
    SET_PREFIX,
    SET_SEPARATOR,
    SET_AUTO_UNMOUNT,
    SET_MOUNTPOINT,
    SET_CONTEXT,
    SET_AT,
};

struct option_rule {
    const char *name;
    enum action action;
    size_t flag; /* SET_FLAG: offset in struct options; SET_MOUNT, CLEAR_MOUNT: MS_* of mount(2) */
};

/* Command-line flags. */
static const struct option_rule flag_rules[] = {
    {"-f", SET_F, 0},
    {"-d", SET_FLAG, offsetof(struct options, debug)},
    {"-h", SET_FLAG, offsetof(struct options, help)},
    {"--help", SET_FLAG, offsetof(struct options, help)},
    {"-V", SET_FLAG, offsetof(struct options, version)},
    {"--version", SET_FLAG, offsetof(struct options, version)},
    /* From mount(8): */
    {"-s", SET_SLOPPY, 0},
    {"-n", IGNORE, 0},
    {"-v", IGNORE, 0},
    {NULL},
};

/* Options after -o. A name that ends in '=' takes a value, and a name that ends in '-' is a prefix. */
static const struct option_rule mount_rules[] = {
    {"debug", SET_FLAG, offsetof(struct options, debug)},
    {"nonempty", SET_FLAG, offsetof(struct options, nonempty)},
    {"submounts", SET_FLAG, offsetof(struct options, submounts)},
    {"writeback", SET_FLAG, offsetof(struct options, writeback)},
    {"nolock", SET_FLAG, offsetof(struct options, nolock)},
    {"replica", SET_FLAG, offsetof(struct options, from_replica)},
    {"at=", SET_AT, 0},
    {"uid=", SET_UID, 0},
    {"gid=", SET_GID, 0},
    {"umask=", SET_UMASK, 0},
    {"timeo=", SET_TIMEO, 0},
    {"cache-size=", SET_CACHE_SIZE, 0},
    {"password-file=", SET_PASSWORD_FILE, 0},
    {"user=", SET_USER, 0},
    {"tls", SET_TLS, 0},
    {"tls-skip-name-check", SET_SKIP_NAME_CHECK, 0},
    {"prefix=", SET_PREFIX, 0},
    {"sep=", SET_SEPARATOR, 0},
    {"remount", SET_FLAG, offsetof(struct options, remount)},
    {"soft", SET_SOFT, 1},
    {"hard", SET_SOFT, 0},
    {"allow_other", SET_ALLOW_OTHER, true},
    {"noallow_other", SET_ALLOW_OTHER, false},
    {"auto_unmount", SET_AUTO_UNMOUNT, 0},
    {"mountpoint=", SET_MOUNTPOINT, 0},
    {"context=", SET_CONTEXT, 0},
    {"fscontext=", SET_CONTEXT, 0},
    {"defcontext=", SET_CONTEXT, 0},
    {"rootcontext=", SET_CONTEXT, 0},
    {"ro", SET_MOUNT, MS_RDONLY},
    {"rw", CLEAR_MOUNT, MS_RDONLY},
    {"suid", CLEAR_MOUNT, MS_NOSUID},
    {"nosuid", SET_MOUNT, MS_NOSUID},
    {"dev", CLEAR_MOUNT, MS_NODEV},
    {"nodev", SET_MOUNT, MS_NODEV},
    {"exec", CLEAR_MOUNT, MS_NOEXEC},
    {"noexec", SET_MOUNT, MS_NOEXEC},
    {"sync", SET_MOUNT, MS_SYNCHRONOUS},
    {"async", CLEAR_MOUNT, MS_SYNCHRONOUS},
    {"dirsync", SET_MOUNT, MS_DIRSYNC},
    /* Options for mount(8) and systemd.mount(5), or without effect on kvfs: */
    {"defaults", IGNORE, 0},
    {"default_permissions", IGNORE, 0},
    {"user_id=", IGNORE, 0}, /* mount(8) copies these four from /proc/mounts */
    {"group_id=", IGNORE, 0},
    {"max_read=", IGNORE, 0},
    {"seclabel", IGNORE, 0},
    {"atime", IGNORE, 0},
    {"noatime", IGNORE, 0},
    {"diratime", IGNORE, 0},
    {"nodiratime", IGNORE, 0},
    {"relatime", IGNORE, 0},
    {"norelatime", IGNORE, 0},
    {"strictatime", IGNORE, 0},
    {"nostrictatime", IGNORE, 0},
    {"lazytime", IGNORE, 0},
    {"nolazytime", IGNORE, 0},
    {"auto", IGNORE, 0},
    {"noauto", IGNORE, 0},
    {"user", IGNORE, 0},
    {"nouser", IGNORE, 0},
    {"users", IGNORE, 0},
    {"owner", IGNORE, 0},
    {"group", IGNORE, 0},
    {"nofail", IGNORE, 0},
    {"_netdev", IGNORE, 0},
    {"comment=", IGNORE, 0},
    {"x-", IGNORE, 0},
    {NULL},
};

static const struct option_rule *find_rule(const struct option_rule *rule, const char *option)
{
    for (; rule->name; rule++) {
        size_t len = strlen(rule->name);
        char last = rule->name[len - 1];
        bool open_end = last == '=' || last == '-';
        if (open_end ? strncmp(option, rule->name, len) == 0 : strcmp(option, rule->name) == 0)
            return rule;
    }
    return NULL;
}

/* Parses the value after '=' in `option` as a number. Trailing characters are an error. */
static int parse_number(struct parse *parse, const char *option, int base, uint32_t max, uint32_t *ret_number)
{
    const char *text = strchr(option, '=') + 1;
    char *end;
    errno = 0;
    unsigned long number = strtoul(text, &end, base);
    if (text[0] < '0' || text[0] > '9' || *end || errno || number > max)
        return errmsg_set(parse->errmsg, -EINVAL,
                          base == 8 ? "option %s: not an octal number up to %o" : "option %s: not a number up to %u",
                          option, max);
    *ret_number = (uint32_t)number;
    return 0;
}

static int reject_unknown(struct parse *parse, const char *option)
{
    if (!parse->sloppy && strncmp(option, "password=", 9) == 0)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "unknown option: password=; other users could see the password, so use password-file=FILE");
    if (!parse->sloppy && parse->options->selinux_options.len && fnmatch("c[0-9]*", option, 0) == 0)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "unknown option: %s; an SELinux context that contains a comma needs double quotes", option);
    return parse->sloppy ? 0 : errmsg_set(parse->errmsg, -EINVAL, "unknown option: %s; see kvfs -h", option);
}

/* For a user mount from fstab, mount(8) itself adds user=NAME with the caller's name, which is ignored. */
static int parse_user(struct parse *parse, const char *name)
{
    const struct passwd *caller = parse->from_mount && getuid() != 0 ? getpwuid(getuid()) : NULL;
    if (caller && strcmp(caller->pw_name, name) == 0)
        return 0;
    if ((size_t)snprintf(parse->user, sizeof parse->user, "%s", name) >= sizeof parse->user)
        return errmsg_set(parse->errmsg, -EINVAL, "option user: the name is longer than %zu bytes",
                          sizeof parse->user - 1);
    return 0;
}

/* Parses a TLS or HTTP setting, or records a setting of the embedded store, whose value main.c parses. */
static int parse_setting(struct parse *parse, const char *option)
{
    char name[64];
    const char *equals = strchrnul(option, '=');
    snprintf(name, sizeof name, "%.*s", (int)(equals - option), option);
    if (settings_find(&tls_client_table, name))
        return settings_set(&tls_client_table, &parse->connect.tls, name, equals + (*equals == '='), parse->errmsg);
    if (settings_find(&http_settings_table, name))
        return settings_set(&http_settings_table, &parse->options->http, name, equals + (*equals == '='),
                            parse->errmsg);
    if (*equals && settings_find(parse->store_table, name))
        return buf_append(&parse->options->store_options, option, strlen(option) + 1);
    return reject_unknown(parse, option);
}

/* Returns the rule for an option that has a value but takes none, or that lacks its value; NULL if there is none. */
static const struct option_rule *find_misused_rule(const struct option_rule *rules, const char *option)
{
    char other[64];
    const char *equals = strchrnul(option, '=');
    snprintf(other, sizeof other, "%.*s%s", (int)(equals - option), option, *equals ? "" : "=");
    return find_rule(rules, other);
}

/* Copies the value of the option prefix or sep. */
static int parse_redis_text(struct parse *parse, const char *name, const char *option, char *ret_text,
                            size_t text_bytes)
{
    parse->redis_option = name;
    if ((size_t)snprintf(ret_text, text_bytes, "%s", strchr(option, '=') + 1) >= text_bytes)
        return errmsg_set(parse->errmsg, -EINVAL, "option %s: longer than %zu bytes", name, text_bytes - 1);
    return 0;
}

/* Makes `path` absolute, since a daemon's working directory is the root. */
static int make_absolute(const char *path, char *ret_path, size_t path_bytes, struct errmsg *errmsg)
{
    char cwd[PATH_MAX] = "";
    if (path[0] != '/' && !getcwd(cwd, sizeof cwd))
        return errmsg_set(errmsg, -EINVAL, "%s: cannot determine the working directory: %s", path, strerror(errno));
    int len = snprintf(ret_path, path_bytes, "%s%s%s", cwd, path[0] == '/' ? "" : "/", path);
    return (size_t)len < path_bytes ? 0 : errmsg_set(errmsg, -EINVAL, "%s: the path is too long", path);
}

/* libfuse splits its options at every comma that no backslash precedes, also within quotes. */
static int parse_context(struct parse *parse, const char *option)
{
    const char *value = strchr(option, '=') + 1;
    bool is_quoted = value[0] == '"';
    size_t len = strcspn(value + is_quoted, "\"\\");
    if (!len || strcmp(value + is_quoted + len, is_quoted ? "\"" : "") != 0)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "option %s: not an SELinux context, such as \"system_u:object_r:container_file_t:s0:c1,c2\"",
                          option);
    int rc = buf_printf(&parse->options->selinux_options, ",");
    for (const char *at = option; rc == 0 && *at; at++)
        rc = buf_printf(&parse->options->selinux_options, "%s%c", *at == ',' ? "\\" : "", *at);
    return rc;
}

static int parse_at(struct parse *parse, const char *text)
{
    struct options *options = parse->options;
    snprintf(options->at_text, sizeof options->at_text, "%s", text);
    int rc = moment_parse(text, clock_real_ns(clock_system()), &options->at, parse->errmsg);
    return rc < 0 ? errmsg_set(parse->errmsg, rc, "option at=%s: %s", text, parse->errmsg->text) : 0;
}

/* Records the option for unapplied.h. `rule` is NULL for a setting. */
static int record_option(struct options *options, const struct option_rule *rule, const char *option)
{
    bool is_flag = rule && (rule->action == IGNORE || rule->action == SET_MOUNT || rule->action == CLEAR_MOUNT);
    int rc = rule ? buf_append(&options->given, option, strlen(option) + 1) : 0;
    if (rc < 0 || is_flag || option[0] == '-' || strcmp(option, "remount") == 0 || strcmp(option, "nonempty") == 0)
        return rc;
    return buf_append(&options->fixed, option, strlen(option) + 1);
}

static int parse_option(struct parse *parse, const struct option_rule *rules, const char *option)
{
    struct options *options = parse->options;
    const struct option_rule *rule = find_rule(rules, option);
    if (!rule && !parse->sloppy && find_misused_rule(rules, option))
        return errmsg_set(parse->errmsg, -EINVAL, "option %s: %s; see kvfs -h", option,
                          strchr(option, '=') ? "takes no value" : "needs a value");
    if (record_option(options, rule, option) < 0)
        return -ENOMEM;
    if (!rule)
        return parse_setting(parse, option);
    switch (rule->action) {
    case IGNORE:
        return 0;
    case SET_MOUNT:
        options->mount_flags |= rule->flag;
        return buf_printf(&options->mount_options, ",%s", option);
    case CLEAR_MOUNT:
        parse->has_rw |= rule->flag == MS_RDONLY;
        options->mount_flags &= ~rule->flag;
        return buf_printf(&options->mount_options, ",%s", option);
    case SET_FLAG:
        *((bool *)((char *)options + rule->flag)) = true;
        return 0;
    case SET_SOFT:
        parse->soft = rule->flag;
        return 0;
    case SET_ALLOW_OTHER:
        options->allow_other = rule->flag;
        if (!options->allow_other)
            parse->own_mount_option = rule->name;
        return 0;
    case SET_AUTO_UNMOUNT:
        parse->own_mount_option = rule->name;
        return buf_printf(&options->mount_options, ",%s", option);
    case SET_MOUNTPOINT:
        return make_absolute(strchr(option, '=') + 1, options->mountpoint, sizeof options->mountpoint, parse->errmsg);
    case SET_CONTEXT:
        return parse_context(parse, option);
    case SET_AT:
        return parse_at(parse, strchr(option, '=') + 1);
    case SET_SLOPPY:
        parse->sloppy = true;
        return 0;
    case SET_F:
        *(parse->from_mount ? &options->fake : &options->foreground) = true;
        return 0;
    case SET_TIMEO:
        if (parse_number(parse, option, 10, TIMEO_MAX_S, &parse->timeo_s) < 0 || !parse->timeo_s)
            return errmsg_set(parse->errmsg, -EINVAL, "option %s: not a number of seconds from 1 to %d", option,
                              TIMEO_MAX_S);
        return 0;
    case SET_CACHE_SIZE:
        parse->has_cache_size = true;
        return size_parse(strchr(option, '=') + 1, &options->cache_bytes)
                   ? 0
                   : errmsg_set(parse->errmsg, -EINVAL, "option %s: not a size, such as 64M or 0", option);
    case SET_UID:
        options->view.has_uid = true;
        return parse_number(parse, option, 10, UINT32_MAX - 1, &options->view.uid);
    case SET_GID:
        options->view.has_gid = true;
        return parse_number(parse, option, 10, UINT32_MAX - 1, &options->view.gid);
    case SET_UMASK:
        options->view.has_umask = true;
        return parse_number(parse, option, 8, 0777, &options->view.umask);
    case SET_USER:
        return parse_user(parse, strchr(option, '=') + 1);
    case SET_TLS:
        parse->connect.wants_tls = true;
        return 0;
    case SET_SKIP_NAME_CHECK:
        parse->redis_option = rule->name;
        parse->connect.wants_tls = parse->connect.tls.skips_name_check = true;
        return 0;
    case SET_PREFIX:
        return parse_redis_text(parse, "prefix", option, options->redis.prefix, sizeof options->redis.prefix);
    case SET_SEPARATOR:
        return parse_redis_text(parse, "sep", option, options->redis.separator, sizeof options->redis.separator);
    case SET_PASSWORD_FILE: {
        int len = snprintf(parse->password_file, sizeof parse->password_file, "%s", strchr(option, '=') + 1);
        return len > 0 && (size_t)len < sizeof parse->password_file
                   ? 0
                   : errmsg_set(parse->errmsg, -EINVAL, "option %s: not a path", option);
    }
    }
    return 0;
}

/* Returns the length of the first option. An SELinux context may contain commas within double quotes, and a time
 * may contain one before a space or a digit, as date(1) prints it. */
static size_t option_length(const char *text)
{
    const struct option_rule *rule = find_rule(mount_rules, text);
    const char *value = rule && rule->action == SET_CONTEXT ? text + strlen(rule->name) : "";
    const char *rest = value[0] == '"' ? strchrnul(value + 1, '"') : text;
    const char *end = strchrnul(rest, ',');
    if (rule && rule->action == SET_AT && *end && strspn(end + 1, " 0123456789"))
        end = strchrnul(end + 1, ',');
    return (size_t)(end - text);
}

/* Parses the comma-separated argument of -o. */
static int parse_options(struct parse *parse, const char *text)
{
    while (*text) {
        size_t len = option_length(text);
        char *option = strndup(text, len);
        if (!option)
            return -ENOMEM;
        int rc = len ? parse_option(parse, mount_rules, option) : 0;
        free(option);
        if (rc < 0)
            return rc;
        text += len + (text[len] == ',');
    }
    return 0;
}

static int parse_operand(struct parse *parse, const char *name)
{
    if (parse->operand_count == 2)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "%s: too many arguments; usage: kvfs [STORE] MOUNTPOINT [-o option,...]", name);
    parse->operands[parse->operand_count++] = name;
    return 0;
}

static int parse_arguments(struct parse *parse, int argc, char **argv)
{
    bool only_operands = false;
    for (int i = 1; i < argc; i++) {
        const char *argument = argv[i];
        bool has_value = parse->from_mount && (strcmp(argument, "-N") == 0 || strcmp(argument, "-t") == 0);
        int rc = 0;
        if (only_operands || argument[0] != '-' || !argument[1])
            rc = parse_operand(parse, argument);
        else if (strcmp(argument, "--") == 0)
            only_operands = true;
        else if (has_value)
            rc = buf_append(&parse->options->given, argv[i++], strlen(argument) + 1);
        else if (argument[1] != 'o')
            rc = parse_option(parse, flag_rules, argument);
        else if (argument[2])
            rc = parse_options(parse, argument + 2);
        else if (i + 1 < argc)
            rc = parse_options(parse, argv[++i]);
        else
            rc = errmsg_set(parse->errmsg, -EINVAL, "option -o requires an argument");
        if (rc < 0)
            return rc;
    }
    return 0;
}

/* Finds the default store: $KV_STORE, as for `kv`, or else the user's data directory according to the XDG Base
 * Directory Specification. */
static int default_store(struct parse *parse, char *ret_path, size_t path_bytes)
{
    const char *store = getenv("KV_STORE"), *data = getenv("XDG_DATA_HOME"), *home = getenv("HOME");
    int len;
    if (store && !store[0])
        return errmsg_set(parse->errmsg, -EINVAL,
                          "$KV_STORE is empty; set it to a directory or an address, or unset it");
    if (store)
        len = snprintf(ret_path, path_bytes, "%s", store);
    else if (data && data[0] == '/')
        len = snprintf(ret_path, path_bytes, "%s/kvfs", data);
    else if (home && home[0] == '/')
        len = snprintf(ret_path, path_bytes, "%s/.local/share/kvfs", home);
    else
        return errmsg_set(
            parse->errmsg, -EINVAL,
            "no store given and neither XDG_DATA_HOME nor HOME is set; specify a directory or an address");
    return (size_t)len < path_bytes ? 0
                                    : errmsg_set(parse->errmsg, -EINVAL, "the path of the default store is too long");
}

/* The daemon reads the file again after it has changed its working directory. Symlinks are not resolved, because a new
 * password often repoints them. */
static void remember_password_file(const char *path, struct options *options)
{
    if (make_absolute(path, options->password_path, sizeof options->password_path, NULL) < 0)
        options->password_path[0] = '\0';
}

/* Without a password and without TLS, user= is taken to be mount(8)'s own option, and is ignored. With an embedded
 * store, a password serves only the HTTP server. */
static int resolve_credentials(struct parse *parse, struct address *store)
{
    struct connect_options *connect = &parse->connect;
    if (connect->password_file && store->kind == ADDRESS_DIRECTORY && !parse->options->http.listen_count)
        return errmsg_set(parse->errmsg, -EINVAL, "option password-file: an embedded store has no password");
    int rc = connect_options_resolve_tls(connect, store, parse->errmsg);
    if (rc == 0)
        rc = connect_options_resolve_user(connect, store, parse->errmsg);
    if (rc == 0 && connect->password_file && !store->login.password[0])
        remember_password_file(connect->password_file, parse->options);
    if (rc == 0)
        rc = connect_options_resolve_password(connect, store, parse->errmsg);
    if (rc == 0 && store->is_secure && connect->user && !store->login.password[0])
        rc = errmsg_set(parse->errmsg, -EINVAL, "option user: a user needs a password: set password-file");
    parse->options->tls = connect->tls;
    parse->options->ignores_user = connect->user && !store->login.user[0];
    return rc;
}

/* Returns the first given option that has no meaning for Redis, with the reason, or NULL. */
static const char *find_option_unfit_for_redis(const struct parse *parse)
{
    const struct options *options = parse->options;
    if (parse->has_cache_size)
        return "cache-size: a mount of Redis caches no values";
    if (options->writeback)
        return "writeback: a mount of Redis always stores a file when it is closed";
    if (options->mount_flags & (MS_SYNCHRONOUS | MS_DIRSYNC))
        return "sync or dirsync: the configuration of Redis decides when data reaches its disk";
    if (options->from_replica)
        return "replica: a mount of Redis always uses the primary";
    if (options->submounts)
        return "submounts: a directory of Redis vanishes with its last key, and a mount on it would vanish too";
    return options->http.listen_count ? "http: a mount of Redis has no metrics or status page" : NULL;
}

static int resolve_redis(struct parse *parse, const char *url)
{
    struct options *options = parse->options;
    const char *unfit = find_option_unfit_for_redis(parse);
    options->is_redis = true;
    if (unfit)
        return errmsg_set(parse->errmsg, -EINVAL, "option %s; omit the option", unfit);
    if (options->store_options.len)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "option %s: applies only to an embedded store; configure Redis instead",
                          options->store_options.data);
    if (!resp_separator_is_valid(bytes_of(options->redis.separator)))
        return errmsg_set(parse->errmsg, -EINVAL, "option sep: must not contain %%, which starts an escape in a name");
    int rc = redis_url_parse(url, &options->redis.url, parse->errmsg);
    if (rc == 0)
        rc = redis_url_resolve(&options->redis.url, &parse->connect, parse->errmsg);
    options->tls = parse->connect.tls;
    return rc;
}

static int resolve_store(struct parse *parse)
{
    struct address *store = &parse->options->store;
    char text[sizeof store->path];
    int rc = parse->operand_count == 2 ? 0 : default_store(parse, text, sizeof text);
    if (rc < 0)
        return rc;
    const char *name = parse->operand_count == 2 ? parse->operands[0] : text;
    parse->connect.user = parse->user[0] ? parse->user : NULL;
    parse->connect.password_file = parse->password_file[0] ? parse->password_file : NULL;
    parse->connect.user_needs_password = true;
    if (redis_url_has_scheme(name))
        return resolve_redis(parse, name);
    if (parse->redis_option)
        return errmsg_set(parse->errmsg, -EINVAL, "option %s: applies only to a mount of Redis (redis://HOST)",
                          parse->redis_option);
    rc = address_parse(name, store, parse->errmsg);
    if (rc == 0 && store->kind != ADDRESS_DIRECTORY && parse->options->store_options.len)
        return errmsg_set(parse->errmsg, -EINVAL, "option %s: applies only to an embedded store; set it on kvcored",
                          parse->options->store_options.data);
    if (rc == 0 && store->kind == ADDRESS_DIRECTORY && parse->options->from_replica)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "option replica: an embedded store has no replicas; specify a server's address");
    if (rc == 0 && store->kind == ADDRESS_DIRECTORY && parse->options->writeback)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "option writeback: an embedded store has no round trips to save; omit the option");
    /* The kernel unmounts whatever is mounted on a name when a lookup of that name fails. */
    if (rc == 0 && store->kind != ADDRESS_DIRECTORY && parse->soft && parse->options->submounts)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "options submounts and soft conflict: the kernel unmounts a submount when a request times "
                          "out; omit one of them");
    if (rc == 0)
        rc = resolve_credentials(parse, store);
    if (rc < 0 || store->kind == ADDRESS_TCP)
        return rc;
    snprintf(text, sizeof text, "%s", store->path);
    rc = make_absolute(text, store->path, sizeof store->path, parse->errmsg);
    if (rc < 0)
        return rc;
    const char *scheme = store->kind == ADDRESS_DIRECTORY ? "" : "kv+unix://";
    int len = snprintf(store->text, sizeof store->text, "%s%s", scheme, store->path);
    return (size_t)len < sizeof store->text
               ? 0
               : errmsg_set(parse->errmsg, -EINVAL, "%s: the path is too long", store->path);
}

/* The mount's source becomes DIR@TIME, so that no program mistakes it for a mount of the current store. */
static int resolve_at(struct parse *parse)
{
    struct options *options = parse->options;
    if (options->is_redis || options->store.kind != ADDRESS_DIRECTORY)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "option at: needs a data directory, not a server's address; on the host of a kvcored, run: "
                          "kvfs DATA-DIR MOUNTPOINT -o at=TIME");
    if (parse->has_rw && !(options->mount_flags & MS_RDONLY) && !parse->from_mount) /* mount(8) adds rw by default */
        return errmsg_set(parse->errmsg, -EINVAL, "options at and rw conflict: an earlier state is read-only; use ro");
    if (options->store_options.len || options->http.listen_count)
        return errmsg_set(parse->errmsg, -EINVAL, "option %s: does not apply to a mount with at; omit the option",
                          options->store_options.len ? options->store_options.data : "http");
    size_t len = strlen(options->store.text);
    snprintf(options->store.text + len, sizeof options->store.text - len, "@%s", options->at_text);
    return 0;
}

static bool is_directory(const char *path)
{
    struct stat file;
    return stat(path, &file) == 0 && S_ISDIR(file.st_mode);
}

static void strip_trailing_slashes(char *path)
{
    for (size_t len = strlen(path); len > 1 && path[len - 1] == '/'; len--)
        path[len - 1] = '\0';
}

/* /dev/fd/N names a mounted FUSE device, unless N is the descriptor of a directory. */
static int resolve_mountpoint(struct parse *parse, const char *path)
{
    struct options *options = parse->options;
    char digits[10], rest;
    if (options->remount || sscanf(path, "/dev/fd/%9[0-9]%c", digits, &rest) != 1 || is_directory(path)) {
        if (options->mountpoint[0] && !options->remount)
            return errmsg_set(parse->errmsg, -EINVAL, "option mountpoint: applies only to /dev/fd/N; omit the option");
        int rc = make_absolute(path, options->mountpoint, sizeof options->mountpoint, parse->errmsg);
        if (options->remount) /* with a trailing slash, realpath would wait for the daemon */
            strip_trailing_slashes(options->mountpoint);
        return rc;
    }
    options->passed_fd = atoi(digits);
    if (options->passed_fd <= STDERR_FILENO)
        return errmsg_set(parse->errmsg, -EINVAL, "%s is a standard stream; pass the device as descriptor 3 or higher",
                          path);
    if (parse->own_mount_option)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "option %s: with %s, the program that has mounted the device decides that; omit the option",
                          parse->own_mount_option, path);
    return 0;
}

/* Validates [STORE] MOUNTPOINT. A store address in place of the mount point is an error, whose message omits the
 * address because it may contain a password. */
static int resolve_operands(struct parse *parse)
{
    static const char usage[] = "usage: kvfs [STORE] MOUNTPOINT [-o option,...]";
    const char *mountpoint = parse->operand_count ? parse->operands[parse->operand_count - 1] : NULL;
    if (!mountpoint)
        return errmsg_set(parse->errmsg, -EINVAL, "missing mount point; %s", usage);
    if (parse->operand_count == 2 && !parse->operands[0][0])
        return errmsg_set(parse->errmsg, -EINVAL, "the store's name is empty; %s", usage);
    if (!mountpoint[0])
        return errmsg_set(parse->errmsg, -EINVAL, "the mount point's name is empty; %s", usage);
    if (strstr(mountpoint, "://") && parse->operand_count == 1)
        return errmsg_set(parse->errmsg, -EINVAL, "missing mount point: only a store is given; %s", usage);
    if (strstr(mountpoint, "://"))
        return errmsg_set(parse->errmsg, -EINVAL,
                          "the mount point is the address of a store: the store comes first; %s", usage);
    int rc = parse->options->remount ? 0 : resolve_store(parse);
    if (rc == 0 && parse->options->at.kind && !parse->options->remount)
        rc = resolve_at(parse);
    if (rc < 0)
        return rc;
    return resolve_mountpoint(parse, mountpoint);
}

int options_parse(int argc, char **argv, bool is_root, const struct setting_table *store_table,
                  struct options *ret_options, struct errmsg *errmsg)
{
    struct options options = {
        .cache_bytes = CACHE_DEFAULT_BYTES,
        .redis.separator = "/",
        .allow_other = is_root,
        .mount_flags = MS_NOSUID | MS_NODEV, /* FUSE's default */
    };
    const char *slash = argc ? strrchr(argv[0], '/') : NULL;
    const char *program = slash ? slash + 1 : argc ? argv[0] : "";
    struct parse parse = {
        .options = &options,
        .store_table = store_table,
        .from_mount = strncmp(program, "mount.", 6) == 0,
        .timeo_s = TIMEO_DEFAULT_S,
        .errmsg = errmsg,
    };
    errmsg_set(errmsg, -ENOMEM, "out of memory");
    int rc = parse_arguments(&parse, argc, argv);
    if (rc == 0 && !options.help && !options.version)
        rc = resolve_operands(&parse);
    if (rc == 0 && options.allow_other)
        rc = buf_printf(&options.mount_options, ",allow_other");
    /* Added last, because mount(8) passes rw by default. */
    bool is_read_only = options.from_replica || options.at.kind;
    if (rc == 0 && is_read_only)
        rc = buf_printf(&options.mount_options, ",ro");
    if (rc < 0) {
        options_close(&options);
        return rc;
    }
    options.mount_flags |= is_read_only ? MS_RDONLY : 0;
    options.foreground |= options.debug;
    options.timeo_ms = parse.timeo_s * 1000;
    options.timeout_ms = parse.soft ? options.timeo_ms : 0;
    *ret_options = options;
    return 0;
}

void options_close(struct options *options)
{
    buf_close(&options->given);
    buf_close(&options->fixed);
    buf_close(&options->mount_options);
    buf_close(&options->selinux_options);
    buf_close(&options->store_options);
}

char *options_text(const struct options *options, const char *http_url)
{
    const struct attr_view *view = &options->view;
    struct buf text = {0};
    int rc = buf_printf(&text, "store: %s\nmountpoint: %s\nserver_away: %s\n", options->store.text, options->mountpoint,
                        options->timeout_ms ? "soft" : "hard");
    if (rc == 0 && options->timeout_ms)
        rc = buf_printf(&text, "timeo: %u\n", options->timeout_ms / 1000);
    if (rc == 0 && options->store.login.user[0])
        rc = buf_printf(&text, "user: %s\n", options->store.login.user);
    if (rc == 0 && http_url)
        rc = buf_printf(&text, "http: %s\n", http_url);
    if (rc == 0 && options->at.kind)
        rc = buf_printf(&text, "at: %s\n", options->at_text);
    if (rc == 0 && options->from_replica)
        rc = buf_printf(&text, "replica: yes\n");
    if (rc == 0 && options->cache_bytes != CACHE_DEFAULT_BYTES)
        rc = buf_printf(&text, "cache-size: %llu\n", (unsigned long long)options->cache_bytes);
    if (rc == 0 && options->submounts)
        rc = buf_printf(&text, "submounts: yes\n");
    if (rc == 0 && options->writeback)
        rc = buf_printf(&text, "writeback: yes\n");
    if (rc == 0 && options->nolock)
        rc = buf_printf(&text, "nolock: yes\n");
    if (rc == 0 && view->has_uid)
        rc = buf_printf(&text, "uid: %u\n", view->uid);
    if (rc == 0 && view->has_gid)
        rc = buf_printf(&text, "gid: %u\n", view->gid);
    if (rc == 0 && view->has_umask)
        rc = buf_printf(&text, "umask: %03o\n", view->umask);
    for (size_t at = 0; rc == 0 && at < options->store_options.len;
         at += strlen(options->store_options.data + at) + 1) {
        const char *option = options->store_options.data + at, *value = strchr(option, '=') + 1;
        rc = buf_printf(&text, "%.*s: %s\n", (int)(value - 1 - option), option, value);
    }
    if (rc == 0 && options->passed_fd && options->mount_flags & MS_RDONLY)
        rc = buf_printf(&text, "mount: ro\n");
    if (rc == 0 && options->mount_options.len && !options->passed_fd)
        rc = buf_printf(&text, "mount: %.*s\n", (int)options->mount_options.len - 1, options->mount_options.data + 1);
    if (rc == 0)
        rc = buf_append(&text, "", 1);
    if (rc == 0)
        return text.data;
    buf_close(&text);
    return NULL;
}
